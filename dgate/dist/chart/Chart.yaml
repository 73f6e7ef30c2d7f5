apiVersion: v2
name: dgate
description: The API gateway DGate, as one gateway with a volume, several without storage, or a cluster
type: application
version: 5.0.0
appVersion: 5.0.0
# Since 1.27, a StatefulSet replaces the deleted volume of a pending pod.
kubeVersion: ">=1.27.0-0"
