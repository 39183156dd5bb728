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
    app.kubernetes.io/version: "0.1.0"
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: ringfort
      app.kubernetes.io/instance: ringfort
---
# A pod that ends asks whether its StatefulSet still has a place for it. It may ask nothing else.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: ringfort
  labels:
    app.kubernetes.io/name: ringfort
    app.kubernetes.io/instance: ringfort
    app.kubernetes.io/version: "0.1.0"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ringfort
  labels:
    app.kubernetes.io/name: ringfort
    app.kubernetes.io/instance: ringfort
    app.kubernetes.io/version: "0.1.0"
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
    app.kubernetes.io/version: "0.1.0"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: ringfort
subjects:
  - kind: ServiceAccount
    name: ringfort
    namespace: default
---
# For clients: any node answers for all keys.
apiVersion: v1
kind: Service
metadata:
  name: ringfort
  labels:
    app.kubernetes.io/name: ringfort
    app.kubernetes.io/instance: ringfort
    app.kubernetes.io/version: "0.1.0"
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
    app.kubernetes.io/version: "0.1.0"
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
    app.kubernetes.io/version: "0.1.0"
spec:
  serviceName: ringfort-nodes
  replicas: 3
  # No node is ready before most of them are there.
  podManagementPolicy: Parallel
  # Time for a node that was replaced to catch up, before the next one is.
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
        app.kubernetes.io/version: "0.1.0"
    spec:
      serviceAccountName: ringfort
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
          image: "ringfort:0.1.0"
          imagePullPolicy: IfNotPresent
          args: [serve]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # Kubernetes 1.35 and newer know it here; elsewhere it is empty, and each node counts as a zone.
            - name: RINGFORT_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            # Pods change their addresses and keep their names.
            - name: RINGFORT_ANNOUNCE_HOST
              value: $(POD_NAME).ringfort-nodes.$(POD_NAMESPACE).svc
            - name: RINGFORT_JOIN
              value: ringfort-0.ringfort-nodes:16379,ringfort-1.ringfort-nodes:16379,ringfort-2.ringfort-nodes:16379
            - name: RINGFORT_BOOTSTRAP_EXPECT
              value: "3"
            - name: RINGFORT_BIND
              value: "* -::*"
            - name: RINGFORT_HTTP_BIND
              value: "* -::*"
            - name: RINGFORT_PEER_BIND
              value: "* -::*"
            - name: RINGFORT_DIR
              value: /data
            - name: RINGFORT_REQUIREPASS_FILE
              value: /etc/ringfort/secrets/password
            - name: RINGFORT_CLUSTER_SECRET_FILE
              value: /etc/ringfort/secrets/cluster-secret
            # For the copies that replicas outside get, which may be as large as all data.
            - name: TMPDIR
              value: /data
            # With `cluster`, CONFIG SET and CLIENT LIST, KILL and PAUSE cover all pods, whichever one the Service picks.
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
          readinessProbe:
            httpGet:
              path: /readyz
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
