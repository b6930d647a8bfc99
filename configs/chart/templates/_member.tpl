{{/* The pod of a member. It must not depend on size, teams or restore, or a change of those would restart it. */}}
{{- define "coord.member" -}}
{{- $name := include "coord.name" . -}}
{{- $service := printf "%s.%s" $name .Release.Namespace -}}
{{- $hosts := list $name $service (print $service ".svc") (print $service ".svc.cluster.local") -}}
metadata:
  labels: {{ list .Values.podLabels (dict "app.kubernetes.io/name" $name) | include "coord.strings" }}
  {{- with .Values.podAnnotations }}
  annotations: {{ list . | include "coord.strings" }}
  {{- end }}
spec:
  {{- include "coord.pod" . | nindent 2 }}
  serviceAccountName: {{ $name }}-member
  # The API server copies each of these fields to the other. A rollback to a chart without the account must drop both.
  serviceAccount: {{ $name }}-member
  # A pod uses this time only while the quorum needs it.
  terminationGracePeriodSeconds: 180
  topologySpreadConstraints:
    - topologyKey: kubernetes.io/hostname
      maxSkew: 1
      whenUnsatisfiable: DoNotSchedule
      nodeTaintsPolicy: Honor
      labelSelector:
        matchLabels: {{- include "coord.selector" . | nindent 10 }}
    # As a rule, this would keep the pods off all hosts that have no zone.
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels: {{- include "coord.selector" . | nindent 10 }}
  containers:
    - name: coord
      {{- include "coord.container" . | nindent 6 }}
      command: [coord, kubernetes, member]
      args:
        - --release={{ .Release.Namespace }}/{{ $name }}
        - --name=$(POD)
        # Not the volume's root: the pod keeps other directories beside it.
        - --data-dir=/var/lib/coord/data
        - --backup-dir=/backups
        - --listen-metrics-urls=http://0.0.0.0:7381
        - {{ print "--host-whitelist=" (concat $hosts (.Values.hostNames | default list) | join ",") | quote }}
        {{- range $flag, $value := .Values.settings }}
        - {{ print "--" $flag "=" (ternary $value (toJson $value) (kindIs "string" $value)) | include "coord.argument" }}
        {{- end }}
      env:
        - name: POD
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        # For commands that are run by `kubectl exec`.
        - {name: COORD_PROFILE, value: /dev/shm/root.toml}
      lifecycle:
        preStop:
          exec:
            command: [coord, kubernetes, delay-stop, "--release={{ .Release.Namespace }}/{{ $name }}"]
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
        terminationGracePeriodSeconds: 30
      readinessProbe:
        httpGet: {path: /readyz, port: metrics}
        periodSeconds: 3
        timeoutSeconds: 3
        failureThreshold: 3
      resources: {{ toJson .Values.resources }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/coord}
        - {name: backups, mountPath: /backups}
        - {name: ca, mountPath: /etc/coord-ca, readOnly: true}
        - {name: active-ca, mountPath: /etc/coord-active, readOnly: true}
        - {name: values, mountPath: /etc/coord-values, readOnly: true}
  volumes:
    # The mode is 0440: the group of the pod reads the key.
    - name: ca
      secret: {secretName: {{ include "coord.caSecret" . | quote }}, defaultMode: 288}
    - name: active-ca
      secret: {secretName: {{ $name }}-ca.active, defaultMode: 288, optional: true}
    - name: values
      configMap: {name: {{ $name }}}
{{- end }}
