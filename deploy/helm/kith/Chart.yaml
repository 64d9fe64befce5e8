apiVersion: v2
name: kith
description: A CNI plugin with an encrypted WireGuard mesh and identity-based NetworkPolicy
type: application
version: 0.10.0
appVersion: v0.10.0
# ValidatingAdmissionPolicy is stable, and service account tokens name their node, from this version on.
kubeVersion: ">=1.30.0-0"
home: https://github.com/kithnet/kith
sources:
  - https://github.com/kithnet/kith
