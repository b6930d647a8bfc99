{{- if include "coord.enabled" .Values }}
{{- $name := include "coord.name" . }}
{{- /* A pod's label has the name, a dash and a hash of ten characters, and may have 63. */}}
{{- if or (gt (len $name) 52) (not (regexMatch "^[a-z]([-a-z0-9]*[a-z0-9])?$" $name)) }}
{{- fail (print $name " is not valid as a host name: the release name, or fullnameOverride, must be at most 52 lower-case letters, digits and dashes, begin with a letter, and not end with a dash") }}
{{- end }}
{{- $pods := list }}
{{- range until (int .Values.size) }}
{{- $pods = append $pods (printf "%s-%d" $name .) }}
{{- end }}
{{- if and .Values.restore (not (has (dir .Values.restore) $pods)) }}
{{- fail (printf "the value restore must have the form POD/FILE, where POD is one of %s" (join ", " $pods)) }}
{{- end }}
# The pods read these values while they run.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  {{- include "coord.metadata" . | nindent 2 }}
    coord/values: {{ include "coord.digest" . | quote }}
data:
  size: {{ .Values.size | quote }}
  restore: {{ .Values.restore | default "" | quote }}
  {{- if .Values.restoreLongRevisions }}
  long-revisions: "true"
  {{- end }}
  # Argo CD compares no hooks. By this, it sees each change of a value, and runs the Jobs.
  values: {{ include "coord.values" . | quote }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "coord.metadata" . | nindent 2 }}
  # What this object declares. The Jobs ask the cluster for its members.
  annotations:
    coord/size: {{ .Values.size | quote }}
    coord/template: {{ include "coord.member" . | sha256sum | quote }}
    coord/storage: {{ toJson .Values.storage | sha256sum | quote }}
spec:
  replicas: {{ .Values.size }}
  serviceName: {{ $name }}-peers
  # The first pod alone never gets ready, so the others must not wait for it.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "coord.selector" . | nindent 6 }}
  template: {{- include "coord.member" . | nindent 4 }}
  volumeClaimTemplates:
    {{- range $claim := list "data" "backups" }}
    {{- $volume := index $.Values.storage $claim }}
    # The API server would add these two fields, and Argo CD with server-side apply would see a difference for ever.
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: {{ $claim }}}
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
  name: {{ $name }}
  {{- include "coord.metadata" . | nindent 2 }}
spec:
  # maxUnavailable would follow `kubectl scale`, which the members do not.
  minAvailable: {{ sub .Values.size 1 }}
  selector:
    matchLabels: {{- include "coord.selector" . | nindent 6 }}
{{- end }}
