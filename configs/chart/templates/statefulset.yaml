{{- /* A pod's label has the name, a dash and a hash of ten characters, and may have 63. */}}
{{- if or (gt (len .Release.Name) 52) (not (regexMatch "^[a-z][-a-z0-9]*$" .Release.Name)) }}
{{- fail "the release's name becomes a host name: begin it with a letter, and use at most 52 letters, digits and dashes" }}
{{- end }}
{{- $pods := list }}
{{- range until (int .Values.size) }}
{{- $pods = append $pods (printf "%s-%d" $.Release.Name .) }}
{{- end }}
{{- if and .Values.restore (not (has (dir .Values.restore) $pods)) }}
{{- fail (printf "restore takes POD/FILE, and the pods are %s" (join ", " $pods)) }}
{{- end }}
# The pods read these values while they run.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  {{- include "coord.metadata" . | nindent 2 }}
data:
  size: {{ .Values.size | quote }}
  restore: {{ .Values.restore | default "" | quote }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  {{- include "coord.metadata" . | nindent 2 }}
  # By these, the Job of the next upgrade sees what will change.
  annotations:
    coord/size: {{ .Values.size | quote }}
    coord/template: {{ include "coord.member" . | sha256sum | quote }}
    coord/storage: {{ toJson .Values.storage | sha256sum | quote }}
spec:
  replicas: {{ .Values.size }}
  serviceName: {{ .Release.Name }}-peers
  # The first pod alone never gets ready, so the others must not wait for it.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "coord.selector" . | nindent 6 }}
  template: {{- include "coord.member" . | nindent 4 }}
  volumeClaimTemplates:
    {{- range $name := list "data" "backups" }}
    {{- $volume := index $.Values.storage $name }}
    - metadata: {name: {{ $name }}}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ $volume.size | quote }}}}
        {{- with $volume.class }}
        storageClassName: {{ quote . }}
        {{- end }}
    {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  {{- include "coord.metadata" . | nindent 2 }}
spec:
  # maxUnavailable would follow `kubectl scale`, which the members do not.
  minAvailable: {{ sub .Values.size 1 }}
  selector:
    matchLabels: {{- include "coord.selector" . | nindent 6 }}
