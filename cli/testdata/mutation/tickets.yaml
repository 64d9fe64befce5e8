# An application with handwritten policies. The namespace tickets has one policy per workload and no default deny, and
# tickets-data has a default deny. The add-ons' namespaces have no policies.
{apiVersion: v1, kind: Namespace, metadata: {name: tickets, labels: {team: tickets}}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: tickets-data, labels: {team: tickets}}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: ingress-nginx}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: monitoring}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: coredns, namespace: kube-system}
spec:
  selector: {matchLabels: &labels {k8s-app: kube-dns}}
  template:
    metadata: {labels: *labels}
    spec:
      containers:
      - name: coredns
        image: example.com/coredns
        ports: [{name: dns, containerPort: 53, protocol: UDP}, {name: dns-tcp, containerPort: 53}]
---
apiVersion: v1
kind: Service
metadata: {name: kube-dns, namespace: kube-system}
spec:
  selector: {k8s-app: kube-dns}
  ports: [{name: dns, port: 53, protocol: UDP}, {name: dns-tcp, port: 53}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: ingress-nginx-controller, namespace: ingress-nginx}
spec:
  selector: {matchLabels: &labels {app.kubernetes.io/name: ingress-nginx, app.kubernetes.io/component: controller}}
  template:
    metadata: {labels: *labels}
    spec:
      containers:
      - name: ingress-nginx-controller
        image: example.com/ingress-nginx-controller
        ports: [{name: https, containerPort: 443}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: prometheus, namespace: monitoring}
spec:
  selector: {matchLabels: &labels {app.kubernetes.io/name: prometheus}}
  template:
    metadata: {labels: *labels}
    spec:
      containers:
      - name: prometheus
        image: example.com/prometheus
        ports: [{name: web, containerPort: 9090}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: statsd, namespace: monitoring}
spec:
  selector: {matchLabels: &labels {app.kubernetes.io/name: statsd}}
  template:
    metadata: {labels: *labels}
    spec:
      containers:
      - name: statsd
        image: example.com/statsd
        ports: [{name: statsd, containerPort: 9125, protocol: UDP}]
---
apiVersion: v1
kind: Service
metadata: {name: statsd, namespace: monitoring}
spec:
  selector: {app.kubernetes.io/name: statsd}
  ports: [{port: 8125, targetPort: statsd, protocol: UDP}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: frontend, namespace: tickets}
spec:
  selector: {matchLabels: &labels {app.kubernetes.io/name: frontend, app.kubernetes.io/part-of: tickets}}
  template:
    metadata: {labels: *labels}
    spec:
      containers:
      - name: frontend
        image: example.com/frontend
        ports: [{name: http, containerPort: 3000}]
        env: [{name: BACKEND_URL, value: 'http://backend'}]
---
apiVersion: v1
kind: Service
metadata: {name: frontend, namespace: tickets}
spec:
  selector: {app.kubernetes.io/name: frontend}
  ports: [{name: web, port: 80, targetPort: http}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: backend, namespace: tickets}
spec:
  selector: {matchLabels: &labels {app.kubernetes.io/name: backend, app.kubernetes.io/part-of: tickets}}
  template:
    metadata: {labels: *labels}
    spec:
      containers:
      - name: backend
        image: example.com/backend
        ports: [{name: http, containerPort: 8000}, {name: metrics, containerPort: 9100}]
        env:
        - {name: DATABASE_URL, value: 'postgres://postgres.tickets-data.svc:5432/tickets'}
        - {name: REDIS_URL, value: 'redis://redis:6379'}
        - {name: PAYMENT_URL, value: 'https://pay.provider.net'}
---
apiVersion: v1
kind: Service
metadata: {name: backend, namespace: tickets, labels: {app.kubernetes.io/name: backend}}
spec:
  selector: {app.kubernetes.io/name: backend}
  ports: [{name: api, port: 80, targetPort: http}, {name: metrics, port: 9100}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: worker, namespace: tickets}
spec:
  selector: {matchLabels: &labels {app.kubernetes.io/name: worker, app.kubernetes.io/part-of: tickets}}
  template:
    metadata: {labels: *labels}
    spec:
      containers:
      - name: worker
        image: example.com/worker
        env:
        - {name: DATABASE_URL, value: 'postgres://postgres.tickets-data.svc:5432/tickets'}
        - {name: REDIS_URL, value: 'redis://redis:6379'}
        - {name: STATSD_ADDR, value: 'statsd.monitoring.svc:8125'}
        - {name: SMTP_ADDR, value: '198.51.100.25:587'}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: redis, namespace: tickets}
spec:
  selector: {matchLabels: &labels {app.kubernetes.io/name: redis, app.kubernetes.io/part-of: tickets}}
  template:
    metadata: {labels: *labels}
    spec:
      containers:
      - name: redis
        image: example.com/redis
        ports: [{name: redis, containerPort: 6379}]
---
apiVersion: v1
kind: Service
metadata: {name: redis, namespace: tickets}
spec:
  selector: {app.kubernetes.io/name: redis}
  ports: [{port: 6379}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgres, namespace: tickets-data}
spec:
  selector: {matchLabels: &labels {app: postgres}}
  template:
    metadata: {labels: *labels}
    spec:
      containers:
      - name: postgres
        image: example.com/postgres
        ports: [{name: postgres, containerPort: 5432}]
---
apiVersion: v1
kind: Service
metadata: {name: postgres, namespace: tickets-data}
spec:
  selector: {app: postgres}
  ports: [{port: 5432}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: backup, namespace: tickets-data}
spec:
  schedule: 0 3 * * *
  jobTemplate:
    spec:
      template:
        metadata: {labels: {app: backup}}
        spec:
          restartPolicy: Never
          containers: [{name: backup, image: example.com/backup, env: [{name: PGHOST, value: postgres}]}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: frontend, namespace: tickets}
spec:
  ingressClassName: nginx
  rules:
  - host: tickets.example.com
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: frontend, port: {name: web}}}}]}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: backend, namespace: tickets}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: backend}}
  endpoints: [{port: metrics}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: frontend, namespace: tickets}
spec:
  podSelector: {matchLabels: {app.kubernetes.io/name: frontend}}
  policyTypes: [Ingress, Egress]
  ingress:
  - from:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: ingress-nginx}}
      podSelector: {matchLabels: {app.kubernetes.io/name: ingress-nginx}}
    ports: [{port: http}]
  egress:
  - to: [{podSelector: {matchLabels: {app.kubernetes.io/name: backend}}}]
    ports: [{port: 8000}]
  - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: backend, namespace: tickets}
spec:
  podSelector: {matchLabels: {app.kubernetes.io/name: backend, app.kubernetes.io/part-of: tickets}}
  policyTypes: [Ingress, Egress]
  ingress:
  - from: [{podSelector: {matchLabels: {app.kubernetes.io/name: frontend}}}]
    ports: [{port: http}]
  - from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
    ports: [{port: metrics}]
  egress:
  - to:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
      podSelector: {matchLabels: {k8s-app: kube-dns}}
    ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
  - to:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: tickets-data}}
    - podSelector: {matchLabels: {app.kubernetes.io/name: redis}}
    ports: [{port: 5432}, {port: 6379}]
  - to: [{ipBlock: {cidr: 0.0.0.0/0, except: [10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16]}}]
    ports: [{port: 443}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: worker, namespace: tickets}
spec:
  podSelector: {matchLabels: {app.kubernetes.io/name: worker}}
  policyTypes: [Ingress, Egress]
  egress:
  - to: [{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}]
    ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
  - to: [{namespaceSelector: {matchLabels: {team: tickets}}, podSelector: {matchLabels: {app: postgres}}}]
    ports: [{port: 5432}]
  - to: [{podSelector: {matchLabels: {app.kubernetes.io/name: redis}}}]
    ports: [{port: redis}]
  - to:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
      podSelector: {matchLabels: {app.kubernetes.io/name: statsd}}
    ports: [{port: 9125, protocol: UDP}]
  - to: [{ipBlock: {cidr: 198.51.100.25/32}}]
    ports: [{port: 587}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: redis, namespace: tickets}
spec:
  podSelector: {matchLabels: {app.kubernetes.io/name: redis}}
  ingress:
  - from:
    - podSelector: {matchLabels: {app.kubernetes.io/name: backend}}
    - podSelector: {matchLabels: {app.kubernetes.io/name: worker}}
    ports: [{port: 6379}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: default-deny, namespace: tickets-data}
spec:
  podSelector: {}
  policyTypes: [Ingress, Egress]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: postgres, namespace: tickets-data}
spec:
  podSelector: {matchLabels: {app: postgres}}
  policyTypes: [Ingress]
  ingress:
  - from:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: tickets}}
      podSelector: {matchExpressions: [{key: app.kubernetes.io/name, operator: In, values: [backend, worker]}]}
    - podSelector: {matchLabels: {app: backup}}
    ports: [{port: 5432, protocol: TCP}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: backup, namespace: tickets-data}
spec:
  podSelector: {matchLabels: {app: backup}}
  policyTypes: [Egress]
  egress:
  - to: [{podSelector: {matchLabels: {app: postgres}}}]
    ports: [{port: 5432, protocol: TCP}]
  - to: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}}]
    ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
