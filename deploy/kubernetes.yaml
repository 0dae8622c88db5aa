# Three nodes as one cluster, on Kubernetes 1.31 or later:  kubectl apply -f deploy/kubernetes.yaml
#
# Clients in the cluster connect to norn-bootstrap:9092. See docs/operating/deployment.md.
apiVersion: v1
kind: Service
metadata:
  name: norn
spec:
  clusterIP: None
  # No node is ready before the voters have found each other by these names.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: norn}
  ports:
    - {name: kafka, port: 9092}
    - {name: peer, port: 9093}
    - {name: http, port: 9644}
---
apiVersion: v1
kind: Service
metadata:
  name: norn-bootstrap
spec:
  selector: {app.kubernetes.io/name: norn}
  ports:
    - {name: kafka, port: 9092}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: norn
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: norn}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: norn
spec:
  serviceName: norn
  replicas: 3
  ordinals: {start: 1}
  podManagementPolicy: Parallel
  # A ready node may still be catching up. Delete each pod once its /stoppablez agrees.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app.kubernetes.io/name: norn}
  template:
    metadata:
      labels: {app.kubernetes.io/name: norn}
    spec:
      # A shutdown hands over its leaderships and closes all logs. With disks that hang, its limits add up to about 115 s.
      terminationGracePeriodSeconds: 120
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          # With fewer machines a pod stays pending, since two voters on one machine would fail together.
          minDomains: 3
          # A machine that cannot take a pod must not count as the emptiest one.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app.kubernetes.io/name: norn}
      containers:
        - name: norn
          image: registry.example/norn
          args: [serve, --log-format, json]
          env:
            - name: NORN_NODE_ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - {name: DOMAIN, value: "norn.$(NAMESPACE).svc"}
            - name: NORN_CONTROLLER_QUORUM_VOTERS
              value: 1@norn-1.$(DOMAIN):9093,2@norn-2.$(DOMAIN):9093,3@norn-3.$(DOMAIN):9093
            - {name: NORN_CONTROLLER_LISTENER_NAMES, value: CONTROLLER}
            - name: NORN_LISTENERS
              value: PLAINTEXT://0.0.0.0:9092,CONTROLLER://0.0.0.0:9093
            - name: NORN_ADVERTISED_LISTENERS
              value: PLAINTEXT://norn-$(NORN_NODE_ID).$(DOMAIN):9092,CONTROLLER://norn-$(NORN_NODE_ID).$(DOMAIN):9093
            - {name: NORN_LOG_DIRS, value: /data/norn}
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: peer, containerPort: 9093}
            - {name: http, containerPort: 9644}
          # /healthz answers from the start on, also during a long recovery.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
          resources:
            requests: {cpu: "1", memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
