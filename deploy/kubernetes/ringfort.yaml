# Three nodes of ringfort for the namespace `default`, as the chart beside this file renders them: change that, and run render.sh.
# The secret comes first:
#
#   kubectl create secret generic ringfort --from-literal=password=PASSWORD --from-literal=cluster-secret=SECRET
#
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ringfort
  labels:
    app.kubernetes.io/name: ringfort
    app.kubernetes.io/instance: ringfort
    app.kubernetes.io/version: "0.7.0"
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: ringfort
      app.kubernetes.io/instance: ringfort
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "ringfort"
  labels:
    app.kubernetes.io/name: ringfort
    app.kubernetes.io/instance: ringfort
    app.kubernetes.io/version: "0.7.0"
---
# The preStop hook reads the StatefulSet to learn whether its pod comes back. It needs no other permission.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ringfort
  labels:
    app.kubernetes.io/name: ringfort
    app.kubernetes.io/instance: ringfort
    app.kubernetes.io/version: "0.7.0"
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [ringfort]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ringfort
  labels:
    app.kubernetes.io/name: ringfort
    app.kubernetes.io/instance: ringfort
    app.kubernetes.io/version: "0.7.0"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: ringfort
subjects:
  - kind: ServiceAccount
    name: "ringfort"
    namespace: "default"
---
# For clients: any node answers for all keys.
apiVersion: v1
kind: Service
metadata:
  name: ringfort
  labels:
    app.kubernetes.io/name: ringfort
    app.kubernetes.io/instance: ringfort
    app.kubernetes.io/version: "0.7.0"
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: ringfort
    app.kubernetes.io/instance: ringfort
  ports:
    - name: cluster
      port: 7379
      targetPort: cluster
    - name: http
      port: 8379
      targetPort: http
    - name: redis
      port: 6379
      targetPort: redis
---
# For the names of the pods.
apiVersion: v1
kind: Service
metadata:
  name: ringfort-nodes
  labels:
    app.kubernetes.io/name: ringfort
    app.kubernetes.io/instance: ringfort
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  # They look each other up before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: ringfort
    app.kubernetes.io/instance: ringfort
  ports:
    - name: cluster
      port: 7379
      targetPort: cluster
    - name: http
      port: 8379
      targetPort: http
    - name: redis
      port: 6379
      targetPort: redis
    - name: nodes
      port: 16379
      targetPort: nodes
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ringfort
  labels:
    app.kubernetes.io/name: ringfort
    app.kubernetes.io/instance: ringfort
    app.kubernetes.io/version: "0.7.0"
  annotations:
    ringfort/replicas: ""
    ringfort/replicas-revision: "1"
spec:
  serviceName: ringfort-nodes
  replicas: 3
  # No node is ready before most of them are there.
  podManagementPolicy: Parallel
  # Time for clients to move to a pod that has become ready, before the next one stops.
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: ringfort
      app.kubernetes.io/instance: ringfort
  template:
    metadata:
      labels:
        app.kubernetes.io/name: ringfort
        app.kubernetes.io/instance: ringfort
        app.kubernetes.io/version: "0.7.0"
    spec:
      serviceAccountName: "ringfort"
      # The variables that describe services would look like settings.
      enableServiceLinks: false
      # For the drain, and then for an orderly end.
      terminationGracePeriodSeconds: 1830
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: ringfort
              app.kubernetes.io/instance: ringfort
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: ringfort
              app.kubernetes.io/instance: ringfort
      containers:
        - name: ringfort
          image: "ringfort:0.7.0"
          imagePullPolicy: IfNotPresent
          args: ["serve"]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: RINGFORT_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            - name: RINGFORT_ANNOUNCE_HOST
              value: $(POD_NAME).ringfort-nodes.$(POD_NAMESPACE).svc
            - name: RINGFORT_JOIN
              value: ringfort-0.ringfort-nodes:16379,ringfort-1.ringfort-nodes:16379,ringfort-2.ringfort-nodes:16379
            - name: RINGFORT_BOOTSTRAP_EXPECT
              value: "3"
            - name: RINGFORT_BIND
              value: '* -::*'
            - name: RINGFORT_HTTP_BIND
              value: '* -::*'
            - name: RINGFORT_PEER_BIND
              value: '* -::*'
            - name: RINGFORT_DIR
              value: /data
            - name: RINGFORT_REQUIREPASS_FILE
              value: /etc/ringfort/secrets/password
            - name: RINGFORT_CLUSTER_SECRET_FILE
              value: /etc/ringfort/secrets/cluster-secret
            - name: TMPDIR
              value: /data
            - name: RINGFORT_ADMIN_SCOPE
              value: cluster
          ports:
            
            - name: cluster
              containerPort: 7379
            - name: http
              containerPort: 8379
            - name: redis
              containerPort: 6379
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
              path: /readyz?caught-up
              port: http
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            preStop:
              exec:
                command: [ringfort, kubernetes, pre-stop, --timeout, 1800s]
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 2Gi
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
      volumes:
        # Pods wait until this Secret exists. `helm install` creates it, `helm template` does not:
        #   kubectl create secret generic ringfort --from-literal=password=PASSWORD --from-literal=cluster-secret=SECRET
        - name: secrets
          secret:
            secretName: ringfort
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
---
# A rollback or an outdated manifest would set fewer replicas and so remove nodes. The API server refuses that; it accepts `kubectl scale`,
# and an update that only lowers the chart's value `replicas`. Needs Kubernetes 1.30.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: scale-down-guard.ringfort.default
  labels:
    app.kubernetes.io/name: ringfort
    app.kubernetes.io/instance: ringfort
    app.kubernetes.io/version: "0.7.0"
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: "default"
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        resources: [statefulsets]
        resourceNames: [ringfort]
        operations: [UPDATE]
  matchConditions:
    # With no pods at all the cluster only pauses.
    - name: removes-nodes
      expression: object.spec.replicas > 0 && object.spec.replicas < oldObject.spec.replicas
  validations:
    - expression: >-
        [object, oldObject].all(set, set.metadata.?annotations[?'ringfort/replicas'].orValue('') == string(set.spec.replicas))
        && int(object.metadata.annotations['ringfort/replicas-revision']) >= int(oldObject.metadata.annotations['ringfort/replicas-revision'])
        && object.spec.template == oldObject.spec.template
      messageExpression: >-
        'this update would remove nodes: it lowers replicas from ' + string(oldObject.spec.replicas) + ' to ' + string(object.spec.replicas)
        + '. Apply it with replicas=' + string(oldObject.spec.replicas) + ' instead (by an upgrade, not a rollback).'
        + ' To scale down, lower replicas afterwards in a separate upgrade, or use kubectl scale'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: scale-down-guard.ringfort.default
  labels:
    app.kubernetes.io/name: ringfort
    app.kubernetes.io/instance: ringfort
    app.kubernetes.io/version: "0.7.0"
spec:
  policyName: scale-down-guard.ringfort.default
  validationActions: [Deny]
