{{- if include "coord.enabled" .Values }}
{{- $name := include "coord.name" . }}
# Clients connect here.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  {{- include "coord.metadata" . | nindent 2 }}
spec:
  selector: {{- include "coord.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 7379, targetPort: client}
---
# This gives each pod a name that outlasts its address.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  {{- include "coord.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  # No member is ready before it has found the others.
  publishNotReadyAddresses: true
  selector: {{- include "coord.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 7379, targetPort: client}
    - {name: peer, port: 7380, targetPort: peer}
    - {name: metrics, port: 7381, targetPort: metrics}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  {{- include "coord.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "coord.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7379}, {port: 7380}]
      from:
        - podSelector:
            matchLabels: {{- include "coord.selector" . | nindent 14 }}
    - ports: [{port: 7379}]
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: {{ $name }}-setup}
        {{- if include "coord.bucketUser" . }}
        - podSelector:
            matchLabels: {app.kubernetes.io/name: {{ $name }}-bucket}
        {{- end }}
    - ports: [{port: 7379}]
      {{- with .Values.networkPolicy.clients }}
      from: {{ toJson . }}
      {{- end }}
    - ports: [{port: 7381}]
      {{- with .Values.networkPolicy.metrics }}
      from: {{ toJson . }}
      {{- end }}
{{- end }}
{{- end }}
