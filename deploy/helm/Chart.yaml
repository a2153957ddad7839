apiVersion: v2
name: mbi
description: A whole trial network, or the validators and observers of one member organisation
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.30.0-0"
