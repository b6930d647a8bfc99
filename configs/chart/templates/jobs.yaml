{{- $name := print .Release.Name "-setup" }}
{{- $teams := dict }}
{{- $secrets := dict .Release.Namespace (list (.Values.caSecret | default (print .Release.Name "-ca"))) }}
{{- range $team, $values := .Values.teams }}
{{- /* `--set teams.NAME=null` takes a team out. */}}
{{- if kindIs "map" $values }}
{{- $_ := set $teams $team $values }}
{{- $namespace := $values.secretNamespace | default $.Release.Namespace }}
{{- $_ := set $secrets $namespace (append (get $secrets $namespace | default list) (print $.Release.Name "-" $team)) }}
{{- end }}
{{- end }}
{{- $hooks := dict "prepare" "pre-install,pre-upgrade,pre-rollback" "finish" "post-install,post-upgrade,post-rollback" }}
{{- $account := dict "helm.sh/hook" (print $hooks.prepare "," $hooks.finish) "helm.sh/hook-weight" "-1" }}
{{- $_ := set $account "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
# The account and its roles exist only while a Job runs, and after one has failed.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  annotations: {{ toJson $account }}
{{- range $namespace, $names := $secrets }}
{{- /* Releases in two namespaces may serve teams in the same one. */}}
{{- $role := printf "%s:%s" $.Release.Namespace $name }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ quote $role }}
  namespace: {{ quote $namespace }}
  annotations: {{ toJson $account }}
rules:
  # RBAC cannot limit `create` by name. The account can neither change a Secret, nor read any other.
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - {apiGroups: [""], resources: [secrets], verbs: [get], resourceNames: {{ toJson $names }}}
  {{- if eq $namespace $.Release.Namespace }}
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ $.Release.Name }}]}
  - {apiGroups: [apps], resources: [statefulsets/scale], verbs: [update], resourceNames: [{{ $.Release.Name }}]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ quote $role }}
  namespace: {{ quote $namespace }}
  # Only an administrator of the cluster may bind a role that does not exist yet.
  annotations: {{ merge (dict "helm.sh/hook-weight" "0") $account | toJson }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote $role }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote $.Release.Namespace }}}
{{- end }}
{{- range $step, $hook := $hooks }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $.Release.Name }}-{{ $step }}
  namespace: {{ $.Release.Namespace | quote }}
  annotations:
    helm.sh/hook: {{ $hook }}
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
spec:
  # The command repeats what may pass. A pod that is evicted does not count as a failure.
  backoffLimit: 0
  podFailurePolicy:
    rules: [{action: Ignore, onPodConditions: [{type: DisruptionTarget, status: "True"}]}]
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels: {app.kubernetes.io/name: {{ $name }}}
    spec:
      {{- include "coord.pod" $ | nindent 6 }}
      serviceAccountName: {{ $name }}
      restartPolicy: Never
      containers:
        - name: {{ $step }}
          {{- include "coord.container" $ | nindent 10 }}
          command: [coord, kubernetes, {{ $step }}]
          args:
            - --release={{ $.Release.Namespace }}/{{ $.Release.Name }}
            - --size={{ $.Values.size }}
            - {{ print "--teams=" (toJson $teams) | include "coord.argument" }}
            - {{ print "--settings=" ($.Values.settings | default dict | toJson) | include "coord.argument" }}
            - {{ print "--ca-secret=" ($.Values.caSecret | default "") | quote }}
            - --template={{ include "coord.member" $ | sha256sum }}
            - --storage={{ toJson $.Values.storage | sha256sum }}
            - --timeout={{ int64 $.Values.jobTimeoutSeconds }}s
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 512Mi}
{{- end }}
