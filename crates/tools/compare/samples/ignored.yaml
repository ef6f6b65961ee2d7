# Valid samples of the kinds that Balsa stores without effect.
- apiVersion: resource.k8s.io/v1
  kind: DeviceClass
  minimal: {spec: {}}
  variants:
  - spec: {selectors: [{cel: {expression: "device.driver == 'a.test'"}}],
      config: [{opaque: {driver: a.test, parameters: {a: b}}}]}
- apiVersion: resource.k8s.io/v1
  kind: ResourceClaim
  minimal: {spec: {}}
  variants:
  - spec: {devices: {requests: [{name: a, exactly: {deviceClassName: absent, allocationMode: ExactCount, count: 2,
            selectors: [{cel: {expression: "device.driver == 'a.test'"}}]}},
          {name: b, exactly: {deviceClassName: absent, allocationMode: All, adminAccess: false}}],
        constraints: [{requests: [a, b], matchAttribute: a.test/a}],
        config: [{requests: [a], opaque: {driver: a.test, parameters: {a: b}}}]}}
  - spec: {devices: {requests: [
          {name: a, firstAvailable: [{name: b, deviceClassName: absent, allocationMode: ExactCount, count: 2,
            selectors: [{cel: {expression: "device.driver == 'a.test'"}}]}, {name: c, deviceClassName: absent}]}]}}
  statuses:
  - {variant: 0,
      status: {allocation: {devices: {results: [{request: a, driver: a.test, pool: p, device: d, adminAccess: false}],
            config: [{source: FromClaim, requests: [a], opaque: {driver: a.test, parameters: {a: b}}}]},
          nodeSelector: {nodeSelectorTerms: [{matchExpressions: [{key: a, operator: In, values: [b]}]}]}},
        reservedFor: [{apiGroup: absent.test, resource: absents, name: a, uid: a}],
        devices: [{driver: a.test, pool: p, device: d, data: {a: b},
            conditions: [{type: A, status: "True", reason: R, message: m, lastTransitionTime: "2020-01-01T00:00:00Z"}],
            networkData: {interfaceName: eth1, ips: [192.0.2.1/24], hardwareAddress: "02:00:00:00:00:01"}}]}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceClaimTemplate
  minimal: {spec: {spec: {}}}
  variants:
  - spec: {metadata: {labels: {a: b}, annotations: {c: d}},
      spec: {devices: {requests: [{name: a, exactly: {deviceClassName: absent}}]}}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceSlice
  minimal: {spec: {driver: a.test, pool: {name: "${ns}", resourceSliceCount: 1}, allNodes: true}}
  variants:
  - spec: {pool: {generation: 1}, devices: [{name: a, capacity: {memory: {value: 1Gi}},
          attributes: {a: {int: 1}, b: {bool: true}, c: {string: s}, d: {version: "1.2.3"}}}, {name: b}]}
  - spec: {allNodes: null, nodeName: absent}
  - spec: {allNodes: null,
      nodeSelector: {nodeSelectorTerms: [{matchExpressions: [{key: a, operator: In, values: [b]}]}]}}
- apiVersion: flowcontrol.apiserver.k8s.io/v1
  kind: FlowSchema
  minimal: {spec: {priorityLevelConfiguration: {name: absent}}}
  variants:
  - spec: {matchingPrecedence: 9000, distinguisherMethod: {type: ByUser},
      rules: [{subjects: [{kind: User, user: {name: absent}}, {kind: Group, group: {name: absent}},
            {kind: ServiceAccount, serviceAccount: {namespace: "${ns}", name: absent}}],
          resourceRules: [{verbs: [get], apiGroups: [absent.test], resources: ["*"], clusterScope: true,
            namespaces: [a]}], nonResourceRules: [{verbs: [get], nonResourceURLs: [/absent]}]}]}
  statuses:
  - status: {conditions: [{type: A, status: "True", reason: R, message: m, lastTransitionTime: "2020-01-01T00:00:00Z"},
        {type: B, status: "False"}]}
- apiVersion: flowcontrol.apiserver.k8s.io/v1
  kind: PriorityLevelConfiguration
  minimal: {spec: {type: Limited, limited: {limitResponse: {type: Reject}}}}
  variants:
  - spec: {limited: {nominalConcurrencyShares: 1, lendablePercent: 50, borrowingLimitPercent: 10,
        limitResponse: {type: Queue, queuing: {queues: 8, handSize: 2, queueLengthLimit: 5}}}}
  statuses:
  - status: {conditions: [{type: A, status: "True", reason: R, message: m, lastTransitionTime: "2020-01-01T00:00:00Z"},
        {type: B, status: "False"}]}
