# Two edges for the nodes of kubernetes.yaml: see deployment.md#kubernetes. No cluster has run these manifests.
# Native clients dial this service, whose name is in the edges' certificate. An ingress must terminate TLS for the web port.
apiVersion: v1
kind: Service
metadata:
  name: lanyinglog-edge
spec:
  selector: {app: lanyinglog-edge}
  ports:
    - {name: client, port: 7420}
    - {name: web, port: 7620}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: lanyinglog-edge
spec:
  replicas: 2
  selector:
    matchLabels: {app: lanyinglog-edge}
  template:
    metadata:
      labels: {app: lanyinglog-edge}
    spec:
      terminationGracePeriodSeconds: 30
      enableServiceLinks: false
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}, fsGroup: 999}
      containers:
        - name: edge
          image: lanyinglog:0.12.0
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          args: [edge, --config, /secret/edge.toml, --web-listen, "0.0.0.0:7620", --web-behind-proxy, --processes, "2"]
          env: # for commands in the pod
            - {name: LANYINGLOG_SERVER, value: "lanyinglog-0.lanyinglog.log.svc:7420,lanyinglog-1.lanyinglog.log.svc:7420,lanyinglog-2.lanyinglog.log.svc:7420"}
            - {name: LANYINGLOG_TLS_CERT, value: /secret/edge.pem}
            - {name: LANYINGLOG_TLS_KEY, value: /secret/edge.key}
            - {name: LANYINGLOG_TLS_CA, value: /secret/ca.pem}
          ports:
            - {name: client, containerPort: 7420}
            - {name: web, containerPort: 7620}
            - {name: metrics, containerPort: 9420}
          livenessProbe:
            httpGet: {path: /live, port: metrics}
            initialDelaySeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /ready, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1
          resources:
            requests: {cpu: "2", memory: 1Gi}
          volumeMounts:
            - {name: secret, mountPath: /secret, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: lanyinglog-edge, defaultMode: 288} # 0440
