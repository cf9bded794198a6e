# Only the nodes reach the peer port. This has no effect if the cluster's network plugin ignores policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: starling
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: starling
  policyTypes: [Ingress]
  ingress:
    # Tokens protect the port for clients.
    - ports:
        - port: 7070
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: starling
      ports:
        - port: 7071
