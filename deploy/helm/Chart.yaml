apiVersion: v2
name: synod
description: A Synod cluster, a replicated store with etcd's v3 API
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.25.0-0"
