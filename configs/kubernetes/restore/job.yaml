# Makes the data of coord-0 from one of its backups. docs/kubernetes.md has the steps before and after.

# The StatefulSet takes this volume over, by its name.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-coord-0
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 10Gi}}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: coord-restore
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: restore
          image: YOUR-REGISTRY/coord:YOUR-TAG
          command: [coord, snapshot, restore]
          args:
            - /backups/YOUR-BACKUP
            - --name=coord-0
            - --data-dir=/var/lib/coord/data
            - --initial-cluster=coord-0=http://coord-0.$(DOMAIN):7380,coord-1=http://coord-1.$(DOMAIN):7380,coord-2=http://coord-2.$(DOMAIN):7380
            - --initial-advertise-peer-urls=http://coord-0.$(DOMAIN):7380
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: DOMAIN, value: coord-peers.$(NAMESPACE).svc}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/coord}
            - {name: backups, mountPath: /backups}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-coord-0}
        - name: backups
          persistentVolumeClaim: {claimName: backups-coord-0}
