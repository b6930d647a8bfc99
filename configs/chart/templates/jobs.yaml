{{- if include "coord.enabled" .Values }}
{{- $name := include "coord.name" . }}
{{- $digest := include "coord.digest" . }}
{{- $labels := dict "app.kubernetes.io/name" (print $name "-setup") "coord/values" $digest }}
# A Job that does not find this object runs in a rollback.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-setup
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ toJson $labels }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- range $step, $when := dict "prepare" "pre" "unblock" "" "finish" "post" }}
{{- $hook := dict }}
{{- with $when }}
{{- $_ := set $hook "helm.sh/hook" (printf "%s-install,%s-upgrade,%s-rollback" . . .) }}
{{- $_ := set $hook "helm.sh/hook-weight" "1" }}
{{- $_ := set $hook "helm.sh/hook-delete-policy" "before-hook-creation" }}
{{- $_ := set $hook "helm.sh/hook-output-log-policy" "hook-failed" }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ trunc 46 $name }}-{{ $step }}-{{ $digest }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{ list $.Values.jobLabels $labels (dict "coord/step" $step) | include "coord.strings" }}
  annotations: {{ list $.Values.jobAnnotations $hook | include "coord.strings" }}
spec:
  # The command repeats what may pass, so its own failure is final. A pod that is evicted or killed starts again.
  backoffLimit: 3
  podFailurePolicy:
    rules:
      - {action: Ignore, onPodConditions: [{type: DisruptionTarget, status: "True"}]}
      - {action: FailJob, onExitCodes: {containerName: coord, operator: NotIn, values: [137, 143]}}
  # Argo CD would wait for ever for a pod that cannot start, or for another kind of sidecar.
  activeDeadlineSeconds: {{ add $.Values.jobTimeoutSeconds 300 }}
  {{- /* Argo CD and Flux would make a Job that is no hook again. */}}
  {{- if $when }}
  ttlSecondsAfterFinished: 86400
  {{- end }}
  template: {{- include "coord.job" $ | nindent 4 }}
          command: [coord, kubernetes, {{ $step }}]
          env:
            - {name: VALUES_DIGEST, value: {{ quote $digest }}}
            - {name: HELM_RELEASE, value: {{ quote $.Release.Name }}}
      serviceAccountName: {{ $name }}-{{ ternary "unblock" "setup" (empty $when) }}
{{- end }}
{{- end }}
