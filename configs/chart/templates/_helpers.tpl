{{/* A StatefulSet's selector can never change. This one keeps two releases in a namespace apart. */}}
{{- define "coord.selector" -}}
app.kubernetes.io/name: {{ .Release.Name }}
{{- end }}

{{- define "coord.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels: {{- include "coord.selector" . | nindent 2 }}
{{- end }}

{{/* Kubernetes would expand $(NAME) in an argument. */}}
{{- define "coord.argument" -}}
{{ replace "$" "$$" . | quote }}
{{- end }}

{{/* What the pods of the members and of the Jobs have in common. It meets the Pod Security Standard "restricted". */}}
{{- define "coord.pod" -}}
# Kubernetes would set variables such as COORD_PORT, which look like settings.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- with .Values.runAsUser }}
  runAsUser: {{ int64 . }}
  runAsGroup: {{ int64 . }}
  fsGroup: {{ int64 . }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with index $.Values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "coord.container" -}}
image: {{ required "name your image with --set image=REGISTRY/coord:TAG; configs/Containerfile builds it" .Values.image | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
