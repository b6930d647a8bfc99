# Three members of coord. Members and clients need a certificate from the CA in the Secret coord-tls.
# docs/kubernetes.md has the steps.

# Clients connect here.
apiVersion: v1
kind: Service
metadata:
  name: coord
  labels: {app.kubernetes.io/name: coord}
spec:
  selector: {app.kubernetes.io/name: coord}
  ports:
    - {name: client, port: 7379, targetPort: client}
---
# This gives each pod a name that outlasts its address.
apiVersion: v1
kind: Service
metadata:
  name: coord-peers
  labels: {app.kubernetes.io/name: coord}
spec:
  clusterIP: None
  # No member is ready before it has found the others.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: coord}
  ports:
    - {name: client, port: 7379, targetPort: client}
    - {name: peer, port: 7380, targetPort: peer}
    - {name: metrics, port: 7381, targetPort: metrics}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: coord
  labels: {app.kubernetes.io/name: coord}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: coord}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: coord
  labels: {app.kubernetes.io/name: coord}
spec:
  # Another number does not change the members.
  replicas: 3
  serviceName: coord-peers
  # The first pod alone never gets ready, so the others must not wait for it.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: coord}
  template:
    metadata:
      labels: {app.kubernetes.io/name: coord}
    spec:
      automountServiceAccountToken: false
      # Kubernetes would set variables such as COORD_PORT, which look like settings.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app.kubernetes.io/name: coord}
      containers:
        - name: coord
          image: YOUR-REGISTRY/coord:YOUR-TAG
          command: [coord, serve]
          args:
            - --name=$(POD)
            # Not the volume's root, which may have lost+found.
            - --data-dir=/var/lib/coord/data
            - --backup-dir=/backups
            - --auto-compaction-retention=24h
            - --auto-compaction-before-quota=true
            - --auto-rejoin
            - --initial-cluster=coord-0=https://coord-0.$(DOMAIN):7380,coord-1=https://coord-1.$(DOMAIN):7380,coord-2=https://coord-2.$(DOMAIN):7380
            - --initial-advertise-peer-urls=https://$(POD).$(DOMAIN):7380
            - --advertise-client-urls=https://$(POD).$(DOMAIN):7379
            - --listen-client-urls=https://0.0.0.0:7379
            - --listen-peer-urls=https://0.0.0.0:7380
            - --listen-metrics-urls=http://0.0.0.0:7381
            - --cert-file=/tls/tls.crt
            - --key-file=/tls/tls.key
            - --trusted-ca-file=/tls/ca.crt
            - --client-cert-auth
            - --peer-cert-file=/tls/tls.crt
            - --peer-key-file=/tls/tls.key
            - --peer-trusted-ca-file=/tls/ca.crt
            # The same CA signs for clients, which must not pass for members.
            - --peer-cert-allowed-cn=coord-member
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: DOMAIN, value: coord-peers.$(NAMESPACE).svc}
            # For commands that are run by `kubectl exec`.
            - {name: COORD_ENDPOINTS, value: "https://$(POD).$(DOMAIN):7379"}
            - {name: COORD_CACERT, value: /tls/ca.crt}
            - {name: COORD_CERT, value: /tls/tls.crt}
            - {name: COORD_KEY, value: /tls/tls.key}
          ports:
            - {name: client, containerPort: 7379}
            - {name: peer, containerPort: 7380}
            - {name: metrics, containerPort: 7381}
          # A node may need minutes to read a large store. /livez needs no quorum, which no restart would bring back.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 3
            timeoutSeconds: 3
            failureThreshold: 3
          # A limit on CPU would pause the leader. docs/sizing.md says how much memory your keys need.
          resources:
            requests: {cpu: 500m, memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/coord}
            - {name: backups, mountPath: /backups}
            - {name: tls, mountPath: /tls, readOnly: true}
      volumes:
        # The mode is 0440: the group of the pod reads the key.
        - name: tls
          secret: {secretName: coord-tls, defaultMode: 288}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
    # Seven daily backups of a full store, and the one that is being written.
    - metadata: {name: backups}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 20Gi}}
