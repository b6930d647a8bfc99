{{/* The pod of a Job, but for its command, its account and the digest. */}}
{{- define "coord.job" -}}
{{- $name := include "coord.name" . -}}
{{- /* A sidecar that never ends would keep the Job from completing. */ -}}
{{- $labels := dict "sidecar.istio.io/inject" "false" "kuma.io/sidecar-injection" "disabled" -}}
{{- $annotations := dict "linkerd.io/inject" "disabled" "consul.hashicorp.com/connect-inject" "false" -}}
metadata:
  labels: {{ list $labels .Values.jobLabels (dict "app.kubernetes.io/name" (print $name "-setup")) | include "coord.strings" }}
  annotations: {{ list $annotations .Values.jobAnnotations | include "coord.strings" }}
spec:
  {{- include "coord.pod" . | nindent 2 }}
  # A Job may be interrupted at any point, and one with outdated values must end at once.
  terminationGracePeriodSeconds: 1
  restartPolicy: Never
  containers:
    - name: coord
      {{- include "coord.container" . | nindent 6 }}
      args:
        - --release={{ .Release.Namespace }}/{{ $name }}
        - --size={{ .Values.size }}
        - {{ print "--teams=" (include "coord.teams" .) | include "coord.argument" }}
        - {{ print "--settings=" (.Values.settings | default dict | toJson) | include "coord.argument" }}
        - {{ print "--ca-secret=" (.Values.caSecret | default "") | quote }}
        - --template={{ include "coord.member" . | sha256sum }}
        - --storage={{ toJson .Values.storage | sha256sum }}
        - --timeout={{ int64 .Values.jobTimeoutSeconds }}s
      terminationMessagePolicy: FallbackToLogsOnError
      resources: {{ include "coord.jobResources" . }}
{{- end }}

{{/* With --reuse-values, the value may be missing although it has a default. */}}
{{- define "coord.jobResources" -}}
{{ .Values.jobResources | default (fromYaml "{requests: {cpu: 100m, memory: 128Mi}, limits: {cpu: 500m, memory: 512Mi}}") | toJson }}
{{- end }}

{{/* Kubernetes lets no Job change. So other values, or another chart, make Jobs of other names. */}}
{{- define "coord.digest" -}}
{{ print .Chart.Version (include "coord.values" .) (include "coord.job" .) | sha256sum | trunc 8 }}
{{- end }}
