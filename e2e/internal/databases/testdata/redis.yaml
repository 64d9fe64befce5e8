# Three members, each with Redis and a Sentinel. The test sets CLUSTER_STATE to "existing" once they run.
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Namespace, metadata: {name: redis}}
- {apiVersion: v1, kind: ConfigMap, metadata: {name: state, namespace: redis}, data: {CLUSTER_STATE: new}}
- apiVersion: v1
  kind: Service
  metadata: {name: redis, namespace: redis}
  spec: {selector: {app: redis}, ports: [{name: sentinel, port: 26379}]}
- apiVersion: v1
  kind: Service
  metadata: {name: redis-members, namespace: redis}
  spec:
    clusterIP: None
    publishNotReadyAddresses: true
    selector: {app: redis}
    ports: [{name: redis, port: 6379}, {name: sentinel, port: 26379}]
- apiVersion: policy/v1
  kind: PodDisruptionBudget
  metadata: {name: redis, namespace: redis}
  spec: {maxUnavailable: 1, selector: {matchLabels: {app: redis}}}
- apiVersion: apps/v1
  kind: StatefulSet
  metadata: {name: redis, namespace: redis}
  spec:
    replicas: 3
    serviceName: redis-members
    podManagementPolicy: Parallel
    selector: {matchLabels: {app: redis}}
    template:
      metadata: {labels: {app: redis}}
      spec:
        volumes: [DEBIAN_VOLUME, {name: data, emptyDir: {}}]
        containers:
        - name: main
          image: DEBIAN_IMAGE
          command: [sh, /scripts/member.sh, redis]
          env: [POD_ENV]
          envFrom: [{configMapRef: {name: state}}]
          ports: [{name: redis, containerPort: 6379}, {name: sentinel, containerPort: 26379}]
          readinessProbe: {exec: {command: [sh, /scripts/redis.sh, ready]}, PROBE_TIMES}
          volumeMounts: [DEBIAN_MOUNT, {name: data, mountPath: /data}]
