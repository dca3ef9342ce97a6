# Three nodes with TLS, and two pushers: see deployment.md#kubernetes. No cluster has run these manifests.
apiVersion: v1
kind: Service
metadata:
  name: lanyinglog
spec:
  clusterIP: None
  # Nodes must reach each other before they are ready, or a new cluster never starts.
  publishNotReadyAddresses: true
  selector: {app: lanyinglog}
  ports:
    - {name: client, port: 7420}
    - {name: peer, port: 7520}
    - {name: metrics, port: 9420}
---
# For an ingress, which must terminate TLS. Only ready nodes get requests.
apiVersion: v1
kind: Service
metadata:
  name: lanyinglog-web
spec:
  selector: {app: lanyinglog}
  ports:
    - {name: web, port: 7620}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: lanyinglog
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: lanyinglog}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: lanyinglog
spec:
  serviceName: lanyinglog
  replicas: 3
  # No node is ready before all three have started.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: lanyinglog}
  template:
    metadata:
      labels: {app: lanyinglog}
    spec:
      terminationGracePeriodSeconds: 30
      # Otherwise the services above become variables that begin with LANYINGLOG_.
      enableServiceLinks: false
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}, fsGroup: 999, fsGroupChangePolicy: OnRootMismatch}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: lanyinglog}
      containers:
        - name: node
          image: lanyinglog:0.12.0
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          args: [node]
          env:
            - name: LANYINGLOG_NODE
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: LANYINGLOG_PEERS
              value: "lanyinglog-0=lanyinglog-0.lanyinglog.log.svc:7520,lanyinglog-1=lanyinglog-1.lanyinglog.log.svc:7520,lanyinglog-2=lanyinglog-2.lanyinglog.log.svc:7520"
            - {name: LANYINGLOG_CLIENTS, value: "$(LANYINGLOG_NODE)=$(LANYINGLOG_NODE).lanyinglog.log.svc:7420"}
            - {name: LANYINGLOG_WEB_LISTEN, value: "0.0.0.0:7620"}
            - {name: LANYINGLOG_WEB_BEHIND_PROXY, value: "true"}
            - {name: LANYINGLOG_SECRET_FILE, value: /secret/cluster.secret}
            - {name: LANYINGLOG_NODE_TLS_CERT, value: "/secret/$(LANYINGLOG_NODE).pem"}
            - {name: LANYINGLOG_NODE_TLS_KEY, value: "/secret/$(LANYINGLOG_NODE).key"}
            - {name: LANYINGLOG_NODE_TLS_CA, value: /secret/ca.pem}
            # For commands in the pod. The certificate names the pod's host, and not 127.0.0.1.
            - {name: LANYINGLOG_SERVER, value: "$(LANYINGLOG_NODE).lanyinglog.log.svc:7420"}
            - {name: LANYINGLOG_TLS_CERT, value: "/secret/$(LANYINGLOG_NODE).pem"}
            - {name: LANYINGLOG_TLS_KEY, value: "/secret/$(LANYINGLOG_NODE).key"}
            - {name: LANYINGLOG_TLS_CA, value: /secret/ca.pem}
          ports:
            - {name: client, containerPort: 7420}
            - {name: peer, containerPort: 7520}
            - {name: web, containerPort: 7620}
            - {name: metrics, containerPort: 9420}
          startupProbe:
            httpGet: {path: /live, port: metrics}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /live, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 6
          # A rolling update must not stop the next node before all logs of this one have caught up.
          readinessProbe:
            httpGet: {path: "/ready?logs=all", port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
          # No CPU limit: a throttled leader misses its heartbeats. Each additional log is one more process.
          resources:
            requests: {cpu: "1", memory: 1Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /secret, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: lanyinglog, defaultMode: 288} # 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: lanyinglog-pusher
spec:
  replicas: 2
  selector:
    matchLabels: {app: lanyinglog-pusher}
  template:
    metadata:
      labels: {app: lanyinglog-pusher}
    spec:
      enableServiceLinks: false
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}, fsGroup: 999}
      containers:
        - name: pusher
          image: lanyinglog:0.12.0
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          args: [pusher, --config, /secret/pusher.toml, --metrics-listen, "0.0.0.0:9420"]
          env: # for commands in the pod
            - {name: LANYINGLOG_SERVER, value: "lanyinglog-0.lanyinglog.log.svc:7420,lanyinglog-1.lanyinglog.log.svc:7420,lanyinglog-2.lanyinglog.log.svc:7420"}
            - {name: LANYINGLOG_TLS_CERT, value: /secret/pusher.pem}
            - {name: LANYINGLOG_TLS_KEY, value: /secret/pusher.key}
            - {name: LANYINGLOG_TLS_CA, value: /secret/ca.pem}
          ports:
            - {name: metrics, containerPort: 9420}
          livenessProbe:
            httpGet: {path: /live, port: metrics}
            initialDelaySeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests: {cpu: 500m, memory: 300Mi}
          volumeMounts:
            - {name: secret, mountPath: /secret, readOnly: true}
      volumes:
        # It has providers.json too. Without subPath, a change of the secret reaches the running pushers.
        - name: secret
          secret: {secretName: lanyinglog-pusher, defaultMode: 288} # 0440
