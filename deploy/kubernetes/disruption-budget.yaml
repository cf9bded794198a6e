# With three replicas of each key, a quorum survives the loss of one pod. A pod counts as lost until it has caught up.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: starling
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: starling
