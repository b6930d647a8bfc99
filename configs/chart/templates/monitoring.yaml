{{- if include "coord.enabled" .Values }}
{{- $name := include "coord.name" . }}
{{- $enabled := .Values.monitoring.enabled }}
{{- if eq (toString $enabled) "auto" }}
{{- $enabled = .Capabilities.APIVersions.Has "monitoring.coreos.com/v1/PodMonitor" }}
{{- end }}
{{- if $enabled }}
{{- $labels := merge (dict "app.kubernetes.io/name" $name) .Values.monitoring.labels }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels: {{- include "coord.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      # A pod's address changes with each restart, and the alerts follow an instance through that.
      relabelings:
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ toJson $labels }}
spec: {{- .Files.Get "alerts.yml" | nindent 2 }}
{{- end }}
{{- end }}
