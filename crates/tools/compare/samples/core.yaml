# Valid samples of pods, nodes, namespaces, configuration, quotas, events, leases and scheduling classes.
- apiVersion: v1
  kind: ConfigMap
  minimal: {}
  variants:
  - {data: {a: b, c.txt: "d\n"}, binaryData: {e: AAEC}, immutable: false}
  - {data: {a: b}, immutable: true}
  - metadata: {generateName: g-, labels: {a: b, a.test/c: ""}, annotations: {a: b, a.test/c: d e},
      finalizers: [a.test/a, a.test/b], ownerReferences: [
        {apiVersion: absent.test/v1, kind: Absent, name: a, uid: "${ns}-a", controller: true, blockOwnerDeletion: true},
        {apiVersion: absent.test/v1, kind: Absent, name: b, uid: "${ns}-b"}]}
  - metadata: {namespace: "${ns}", uid: u, generation: 2, resourceVersion: "", selfLink: /a,
      creationTimestamp: "2020-01-01T00:00:00Z", deletionTimestamp: "2020-01-01T00:00:00Z",
      deletionGracePeriodSeconds: 1}
  - {data: {a: b},
      metadata: {managedFields: [{manager: m, operation: Apply, apiVersion: v1, time: "2020-01-01T00:00:00Z",
            subresource: status, fieldsType: FieldsV1, fieldsV1: {"f:data": {"f:c": {}}}}]}}
- apiVersion: v1
  kind: Secret
  minimal: {}
  variants:
  - {type: Opaque, data: {a: YQ==, b: Yg==}, stringData: {b: c, d: e}, immutable: false}
  - {type: a.test/custom, data: {a: YQ==}, immutable: true}
  - {type: kubernetes.io/tls, data: {tls.crt: YQ==, tls.key: Yg==}}
  - {type: kubernetes.io/basic-auth, stringData: {username: u, password: p}}
  - {type: kubernetes.io/ssh-auth, data: {ssh-privatekey: YQ==}}
  - {type: kubernetes.io/dockercfg, data: {.dockercfg: e30=}}
  - {type: kubernetes.io/dockerconfigjson, stringData: {.dockerconfigjson: '{"auths":{}}'}}
  - {type: kubernetes.io/service-account-token, metadata: {annotations: {kubernetes.io/service-account.name: default}}}
  - {type: bootstrap.kubernetes.io/token}
- apiVersion: v1
  kind: Namespace
  minimal: {metadata: {name: "${ns}-other"}}
  variants:
  - {metadata: {labels: {pod-security.kubernetes.io/enforce: baseline, pod-security.kubernetes.io/warn: restricted}},
      spec: {finalizers: [kubernetes, a.test/a]}}
  - metadata: {labels: {pod-security.kubernetes.io/audit: baseline, pod-security.kubernetes.io/audit-version: v1.30}}
  statuses:
  - status: {phase: Active, conditions: [{type: A, status: "True", reason: R, message: m,
          lastTransitionTime: "2020-01-01T00:00:00Z"}, {type: B, status: "False"}]}
- apiVersion: v1
  kind: Pod
  template: ""
  minimal: {spec: {containers: [{name: c, image: "i:1"}]}}
  variants:
  - {metadata: {labels: {app: a}}, spec: {restartPolicy: OnFailure, activeDeadlineSeconds: 86400}}
  - spec: {restartPolicy: Never}
  - spec: {containers: [
        {name: c, image: "i:1", resizePolicy: [{resourceName: memory, restartPolicy: RestartContainer}]}]}
  - spec: {restartPolicy: Never, initContainers: [{name: a, image: "i:1"}]}
  - spec: {resourceClaims: [{name: a, resourceClaimTemplateName: a}]}
  statuses:
  - status: {phase: Running, observedGeneration: 1, reason: R, message: m, qosClass: BestEffort,
      startTime: "2020-01-01T00:00:00Z", hostIP: 192.0.2.1, hostIPs: [{ip: 192.0.2.1}, {ip: "2001:db8::1"}],
      podIP: 192.0.2.2, podIPs: [{ip: 192.0.2.2}, {ip: "2001:db8::2"}],
      conditions: [{type: A, status: "True", reason: R, message: m, lastTransitionTime: "2020-01-01T00:00:00Z",
          lastProbeTime: "2020-01-01T00:00:00Z", observedGeneration: 1}, {type: B, status: "False"}]}
  - status: {phase: Pending, qosClass: BestEffort, nominatedNodeName: absent, resize: InProgress}
  - status: {qosClass: BestEffort, containerStatuses: [{name: c, image: "i:1", imageID: i, ready: false,
          restartCount: 1, containerID: "r://b", started: true, state: {running: {startedAt: "2020-01-01T00:00:00Z"}},
          lastState: {terminated: {exitCode: 137, signal: 9, reason: Error, message: m, containerID: "r://a",
            startedAt: "2020-01-01T00:00:00Z", finishedAt: "2020-01-01T00:00:00Z"}},
          allocatedResources: {cpu: "1"}, resources: {requests: {cpu: "1"}},
          volumeMounts: [{name: v, mountPath: /v, readOnly: true, recursiveReadOnly: Enabled}]}]}
  - status: {qosClass: BestEffort, containerStatuses: [{name: c, image: "i:1", imageID: i, ready: false,
          restartCount: 1, user: {linux: {uid: 1, gid: 2, supplementalGroups: [3]}}}]}
  - status: {qosClass: BestEffort,
      ephemeralContainerStatuses: [{name: e, image: "i:1", imageID: i, ready: false, restartCount: 1}]}
  - {variant: 3, status: {qosClass: BestEffort, initContainerStatuses: [{name: a, image: "i:1", imageID: i,
            ready: false, restartCount: 1, state: {waiting: {reason: R, message: m}}}]}}
  - {variant: 4, status: {qosClass: BestEffort, resourceClaimStatuses: [{name: a, resourceClaimName: a}]}}
- apiVersion: v1
  kind: PodTemplate
  template: template
  minimal: {template: {spec: {containers: [{name: c, image: "i:1"}]}}}
  variants:
  - template: {metadata: {name: p, labels: {a: b}, annotations: {c: d}}, spec: {nodeName: absent,
        runtimeClassName: absent, overhead: {cpu: 10m}, restartPolicy: Never, activeDeadlineSeconds: 86400}}
- apiVersion: v1
  kind: Binding
  minimal: {target: {name: absent}}  # Answered with 404 unless a pod has the binding's name.
  variants:
  - {metadata: {annotations: {a: b}}, target: {apiVersion: v1, kind: Node, uid: u}}
- apiVersion: v1
  kind: Node
  minimal: {spec: {unschedulable: true}}
  variants:
  - spec: {podCIDR: "12.${net}.0/24", podCIDRs: ["12.${net}.0/24"], providerID: "absent://${ns}",
      taints: [{key: a, value: b, effect: NoExecute, timeAdded: "2020-01-01T00:00:00Z"}, {key: c, effect: NoSchedule}]}
  - spec: {externalID: e}
  - spec: {configSource: {configMap: {namespace: a, name: m, kubeletConfigKey: k}}}
  statuses:
  - status: {phase: Running, capacity: {cpu: "2", memory: 1Gi, pods: "0"}, allocatable: {cpu: "1", pods: "0"},
      conditions: [{type: A, status: "True", reason: R, message: m, lastTransitionTime: "2020-01-01T00:00:00Z",
          lastHeartbeatTime: "2020-01-01T00:00:00Z"}, {type: B, status: "False"}], addresses: [{type: InternalIP,
          address: 127.0.0.1}, {type: Hostname, address: localhost}], daemonEndpoints: {kubeletEndpoint: {Port: 1}}}
  - status: {nodeInfo: {machineID: m, systemUUID: s, bootID: b, kernelVersion: k, osImage: o, architecture: amd64,
        containerRuntimeVersion: "r://1", kubeletVersion: v1.34.0, kubeProxyVersion: v1.34.0, operatingSystem: linux,
        swap: {capacity: 1024}}, features: {supplementalGroupsPolicy: true},
      runtimeHandlers: [{name: r, features: {recursiveReadOnlyMounts: true, userNamespaces: true}}]}
  - status: {images: [{names: ["i:1"], sizeBytes: 9}], volumesInUse: [v], volumesAttached: [{name: v, devicePath: /d}]}
  - status: {config: {error: e,
        active: {configMap: {namespace: a, name: m, uid: u, resourceVersion: "1", kubeletConfigKey: k}},
        assigned: {configMap: {namespace: a, name: m, uid: u, resourceVersion: "1", kubeletConfigKey: k}},
        lastKnownGood: {configMap: {namespace: a, name: m, uid: u, resourceVersion: "1", kubeletConfigKey: k}}}}
- apiVersion: v1
  kind: LimitRange
  minimal: {}
  variants:
  - spec: {limits: [{type: Container, min: {cpu: 10m}, max: {cpu: "2", memory: 1Gi}, default: {cpu: "1"},
          defaultRequest: {cpu: 500m}, maxLimitRequestRatio: {cpu: "4"}}, {type: Pod, max: {cpu: "4"}}]}
  - spec: {limits: [{type: PersistentVolumeClaim, min: {storage: 1Mi}, max: {storage: 1Ti}}]}
- apiVersion: v1
  kind: ResourceQuota
  minimal: {}
  variants:
  - spec: {hard: {pods: "9", requests.cpu: "2", limits.memory: 1Gi}, scopes: [NotTerminating, NotBestEffort],
      scopeSelector: {matchExpressions: [{scopeName: PriorityClass, operator: In, values: [a]}]}}
  - spec: {hard: {services: "1", count/jobs.batch: "2", requests.storage: 1Gi, requests.a.test/device: "1"}}
  - spec: {hard: {pods: "1"}, scopeSelector: {matchExpressions: [{scopeName: BestEffort, operator: Exists}]}}
  statuses:
  - status: {hard: {pods: "9"}, used: {pods: "1"}}
- apiVersion: v1
  kind: Event
  minimal: {involvedObject: {namespace: "${ns}"}}
  variants:
  - {involvedObject: {apiVersion: v1, kind: Pod, name: p, uid: u, resourceVersion: "1", fieldPath: spec}, reason: R,
      message: m, type: Warning, action: A, count: 2, source: {component: c, host: h}, related: {kind: Node, name: a},
      firstTimestamp: "2020-01-01T00:00:00Z", lastTimestamp: "2020-01-01T00:00:00Z",
      eventTime: "2020-01-01T00:00:00.000001Z", series: {count: 2, lastObservedTime: "2020-01-01T00:00:00.000001Z"},
      reportingComponent: a.test/c, reportingInstance: i}
- apiVersion: events.k8s.io/v1
  kind: Event
  minimal: {regarding: {namespace: "${ns}"}, eventTime: "2020-01-01T00:00:00.000001Z", type: Normal, reason: R,
    action: A, reportingController: a.test/c, reportingInstance: i}
  variants:
  - {regarding: {apiVersion: v1, kind: Pod, name: p, uid: u}, related: {kind: Node, name: a}, note: m, type: Warning,
      series: {count: 2, lastObservedTime: "2020-01-01T00:00:00.000001Z"}}
  - {deprecatedCount: 0, deprecatedSource: {}}
- apiVersion: coordination.k8s.io/v1
  kind: Lease
  minimal: {}
  variants:
  - spec: {holderIdentity: h, leaseDurationSeconds: 15, leaseTransitions: 1, acquireTime: "2020-01-01T00:00:00.000001Z",
      renewTime: "2020-01-01T00:00:00.000001Z"}
- apiVersion: scheduling.k8s.io/v1
  kind: PriorityClass
  minimal: {}
  variants:
  - {value: 100, globalDefault: false, description: d, preemptionPolicy: Never}
- apiVersion: node.k8s.io/v1
  kind: RuntimeClass
  minimal: {handler: h}
  variants:
  - {overhead: {podFixed: {cpu: 10m, memory: 1Mi}}, scheduling: {nodeSelector: {a: b},
        tolerations: [{key: a, operator: Exists, effect: NoSchedule}, {key: b, value: c}]}}
