{{/* Of the values, or of a team. With --reuse-values, a value may be missing although it has a default. */}}
{{- define "coord.enabled" -}}
{{ if ne (toString .enabled) "false" }}true{{ end }}
{{- end }}

{{/* The name of the StatefulSet, with which all others begin. In a dependency, the release's name is the parent's. */}}
{{- define "coord.name" -}}
{{- $isShared := and (contains "/charts/" .Template.BasePath) (ne .Release.Name .Chart.Name) -}}
{{ .Values.fullnameOverride | default (ternary (print .Release.Name "-" .Chart.Name) .Release.Name $isShared) }}
{{- end }}

{{- define "coord.caSecret" -}}
{{ .Values.caSecret | default (print (include "coord.name" .) "-ca") }}
{{- end }}

{{/* The user who saves backups to the bucket, if there is one. The Jobs make it as they make a team. */}}
{{- define "coord.bucketUser" -}}
{{ if (.Values.bucket | default dict).url }}bucket-backup{{ end }}
{{- end }}

{{/* The teams that have access. Helm may leave a team as null. */}}
{{- define "coord.teams" -}}
{{- $teams := dict }}
{{- range $team, $values := .Values.teams }}
{{- if and (kindIs "map" $values) (include "coord.enabled" ($values | default dict)) }}
{{- $_ := set $teams $team (omit $values "enabled") }}
{{- end }}
{{- end }}
{{- with include "coord.bucketUser" . }}
{{- if hasKey $teams . }}
{{- fail (print "backups to a bucket use the user " . ", so no team may have that name: rename the team") }}
{{- end }}
{{- $_ := set $teams . (dict "roles" (list "backup")) }}
{{- end }}
{{- toJson $teams }}
{{- end }}

{{/* The global values are the parent's, and may have its secrets. */}}
{{- define "coord.values" -}}
{{ omit .Values "global" | toJson }}
{{- end }}

{{/* Labels or annotations from a list of maps, in which the last one wins. --set makes booleans and numbers. */}}
{{- define "coord.strings" -}}
{{- $all := dict }}
{{- range . }}
{{- range $key, $value := . }}
{{- if not (kindIs "invalid" $value) }}
{{- $_ := set $all $key (ternary $value (toJson $value) (kindIs "string" $value)) }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{/* A StatefulSet's selector can never change. This one keeps two releases in a namespace apart. */}}
{{- define "coord.selector" -}}
app.kubernetes.io/name: {{ include "coord.name" . }}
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
  {{- with and (ne (toString .Values.runAsUser) "auto") .Values.runAsUser }}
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
image: {{ required "the value image is required: build an image from configs/Containerfile, and pass --set image=REGISTRY/coord:TAG" .Values.image | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
