# For cert-manager: a CA, and the Secret coord-tls that the members mount. The names are those of the namespace coord.

apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: coord-self-signed}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: coord-ca}
spec:
  isCA: true
  commonName: coord-ca
  duration: 87600h
  # With another key, the renewed CA would refuse all certificates that are in use.
  privateKey: {algorithm: ECDSA, rotationPolicy: Never}
  secretName: coord-ca
  issuerRef: {name: coord-self-signed}
---
# It signs the certificates of clients too.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: coord}
spec:
  ca: {secretName: coord-ca}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: coord-tls}
spec:
  commonName: coord-member
  dnsNames:
    - coord-0.coord-peers.coord.svc
    - coord-1.coord-peers.coord.svc
    - coord-2.coord-peers.coord.svc
    - coord
    - coord.coord
    - coord.coord.svc
    - coord.coord.svc.cluster.local
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA}
  secretName: coord-tls
  issuerRef: {name: coord}
