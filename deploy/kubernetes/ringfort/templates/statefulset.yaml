{{- $replicas := include "ringfort.replicas" . | fromJson -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "ringfort.name" . }}
  labels:
    {{- include "ringfort.labels" . | nindent 4 }}
  annotations:
    ringfort/replicas: {{ quote $replicas.value }}
    ringfort/replicas-revision: {{ quote $replicas.revision }}
spec:
  serviceName: {{ include "ringfort.nodes" . }}
  replicas: {{ $replicas.count }}
  # No node is ready before most of them are there.
  podManagementPolicy: Parallel
  # Time for clients to move to a pod that has become ready, before the next one stops.
  minReadySeconds: 10
  selector:
    matchLabels:
      {{- include "ringfort.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "ringfort.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- include "ringfort.strings" . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- include "ringfort.strings" . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "ringfort.serviceAccount" . | quote }}
      {{- if not (include "ringfort.createsServiceAccount" .) }}
      # The preStop hook needs the token, even if the service account turns it off.
      automountServiceAccountToken: true
      {{- end }}
      # The variables that describe services would look like settings.
      enableServiceLinks: false
      # For the drain, and then for an orderly end.
      terminationGracePeriodSeconds: {{ add .Values.drain.timeout 30 }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- include "ringfort.strings" . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- range $key := list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - maxSkew: 1
          topologyKey: {{ $key }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "ringfort.selector" $ | nindent 14 }}
        {{- end }}
      containers:
        - name: ringfort
          image: {{ include "ringfort.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: {{ include "ringfort.args" . }}
          env:
            {{- include "ringfort.env" . | nindent 12 }}
          {{- with .Values.envFrom }}
          envFrom:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            {{- include "ringfort.ports" . | nindent 12 }}
            - name: nodes
              containerPort: 16379
          # A node that waits for others, or reads its data, is alive and not ready.
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A restarted pod is ready once it has its replicas again, so that rollouts and evictions wait for that.
          readinessProbe:
            httpGet:
              path: {{ include "ringfort.readinessPath" . }}
              port: http
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            preStop:
              exec:
                command: [ringfort, kubernetes, pre-stop, --timeout, {{ .Values.drain.timeout }}s]
          {{- with .Values.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /data
            - name: secrets
              mountPath: /etc/ringfort/secrets
              readOnly: true
            {{- if .Values.tls.clients }}
            - name: tls-clients
              mountPath: /etc/ringfort/tls-clients
              readOnly: true
            {{- end }}
            {{- if .Values.tls.nodes }}
            - name: tls-nodes
              mountPath: /etc/ringfort/tls-nodes
              readOnly: true
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        # Pods wait until this Secret exists. `helm install` creates it, `helm template` does not:
        #   kubectl create secret generic {{ include "ringfort.secret" . }} --from-literal=password=PASSWORD --from-literal=cluster-secret=SECRET
        - name: secrets
          secret:
            secretName: {{ include "ringfort.secret" . }}
            defaultMode: 0440
        {{- if .Values.tls.clients }}
        - name: tls-clients
          secret:
            secretName: {{ .Values.tls.clients }}
            defaultMode: 0440
        {{- end }}
        {{- if .Values.tls.nodes }}
        - name: tls-nodes
          secret:
            secretName: {{ .Values.tls.nodes }}
            defaultMode: 0440
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
