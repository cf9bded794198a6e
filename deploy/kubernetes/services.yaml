# For clients: only pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: starling
spec:
  selector:
    app.kubernetes.io/name: starling
  ports:
    - name: http
      port: 7070
---
# For nodes: a DNS name for each pod.
apiVersion: v1
kind: Service
metadata:
  name: starling-peers
spec:
  clusterIP: None
  # A pod becomes ready only after it has found the others.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: starling
  ports:
    - name: peer
      port: 7071
