apiVersion: v2
name: posthouse
description: A highly available SMTP relay for printers, scanners and applications
type: application
version: 0.6.0
appVersion: 0.6.0
# For the action "sleep" before a pod stops.
kubeVersion: ">=1.30.0-0"
