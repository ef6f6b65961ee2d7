# Valid samples of workloads, their autoscalers and their disruption budgets.
- apiVersion: apps/v1
  kind: Deployment
  template: spec.template
  minimal: {spec: {selector: {matchLabels: {app: a}},
      template: {metadata: {labels: {app: a}}, spec: {containers: [{name: c, image: "i:1"}]}}}}
  variants:
  - spec: {replicas: 1, minReadySeconds: 5, revisionHistoryLimit: 2, progressDeadlineSeconds: 900, paused: true,
      selector: {matchExpressions: [{key: app, operator: In, values: [a, b]}]},
      strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 50%}}}
  - spec: {replicas: 0, strategy: {type: Recreate}}
  statuses:
  - status: {observedGeneration: 1, replicas: 2, readyReplicas: 1, availableReplicas: 1, updatedReplicas: 1,
      unavailableReplicas: 1, collisionCount: 1,
      conditions: [{type: A, status: "True", reason: R, message: m, lastTransitionTime: "2020-01-01T00:00:00Z",
          lastUpdateTime: "2020-01-01T00:00:00Z"}, {type: B, status: "False"}]}
- apiVersion: apps/v1
  kind: ReplicaSet
  template: spec.template
  minimal: {spec: {selector: {matchLabels: {app: a}},
      template: {metadata: {labels: {app: a}}, spec: {containers: [{name: c, image: "i:1"}]}}}}
  variants:
  - spec: {replicas: 0, minReadySeconds: 5, selector: {matchExpressions: [{key: b, operator: DoesNotExist}]}}
  statuses:
  - status: {observedGeneration: 1, replicas: 2, readyReplicas: 1, availableReplicas: 1, fullyLabeledReplicas: 1,
      conditions: [{type: A, status: "True", reason: R, message: m, lastTransitionTime: "2020-01-01T00:00:00Z"},
        {type: B, status: "False"}]}
- apiVersion: v1
  kind: ReplicationController
  template: spec.template
  minimal: {spec: {template: {metadata: {labels: {app: a}}, spec: {containers: [{name: c, image: "i:1"}]}}}}
  variants:
  - spec: {replicas: 0, minReadySeconds: 5, selector: {app: a}}
  statuses:
  - status: {observedGeneration: 1, replicas: 2, readyReplicas: 1, availableReplicas: 1, fullyLabeledReplicas: 1,
      conditions: [{type: A, status: "True", reason: R, message: m, lastTransitionTime: "2020-01-01T00:00:00Z"},
        {type: B, status: "False"}]}
- apiVersion: apps/v1
  kind: StatefulSet
  template: spec.template
  minimal: {spec: {selector: {matchLabels: {app: a}},
      template: {metadata: {labels: {app: a}}, spec: {containers: [{name: c, image: "i:1"}]}}}}
  variants:
  - spec: {replicas: 1, serviceName: s, podManagementPolicy: Parallel, minReadySeconds: 5, revisionHistoryLimit: 2,
      ordinals: {start: 1}, updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 1}},
      persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Retain},
      volumeClaimTemplates: [{metadata: {name: data},
          spec: {accessModes: [ReadWriteOnce], storageClassName: claims, resources: {requests: {storage: 1Gi}}}}]}
  - spec: {replicas: 0, updateStrategy: {type: OnDelete}}
  statuses:
  - status: {observedGeneration: 1, replicas: 2, readyReplicas: 1, availableReplicas: 1, currentReplicas: 1,
      updatedReplicas: 1, currentRevision: a, updateRevision: b, collisionCount: 1,
      conditions: [{type: A, status: "True", reason: R, message: m, lastTransitionTime: "2020-01-01T00:00:00Z"},
        {type: B, status: "False"}]}
- apiVersion: apps/v1
  kind: DaemonSet
  template: spec.template
  minimal: {spec: {selector: {matchLabels: {app: a}}, template: {metadata: {labels: {app: a}},
        spec: {nodeSelector: {absent.test/label: a}, containers: [{name: c, image: "i:1"}]}}}}
  variants:
  - spec: {minReadySeconds: 5, revisionHistoryLimit: 2,
      updateStrategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 10%, maxUnavailable: 0}}}
  - spec: {updateStrategy: {type: OnDelete}}
  statuses:
  - status: {observedGeneration: 1, currentNumberScheduled: 2, desiredNumberScheduled: 2, numberMisscheduled: 1,
      numberReady: 1, numberAvailable: 1, numberUnavailable: 1, updatedNumberScheduled: 1, collisionCount: 1,
      conditions: [{type: A, status: "True", reason: R, message: m, lastTransitionTime: "2020-01-01T00:00:00Z"},
        {type: B, status: "False"}]}
- apiVersion: apps/v1
  kind: ControllerRevision
  minimal: {data: {}}
  variants:
  - {revision: 2, data: {a: {b: [1, c]}}}
- apiVersion: batch/v1
  kind: Job
  template: spec.template
  minimal: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: "i:1"}]}}}}
  variants:
  - spec: {parallelism: 1, completions: 4, completionMode: Indexed, activeDeadlineSeconds: 86400, backoffLimit: 9,
      backoffLimitPerIndex: 1, maxFailedIndexes: 2, ttlSecondsAfterFinished: 86400, suspend: true,
      podReplacementPolicy: Failed, successPolicy: {rules: [{succeededIndexes: "0,2-3", succeededCount: 2}]},
      podFailurePolicy: {rules: [{action: FailIndex, onExitCodes: {containerName: c, operator: In, values: [1, 2]}},
          {action: Ignore, onPodConditions: [{type: DisruptionTarget, status: "True"}]}]}}
  - spec: {manualSelector: true, selector: {matchLabels: {app: a}}, template: {metadata: {labels: {app: a}}}}
  - spec: {managedBy: a.test/other}
  - spec: {managedBy: a.test/other, completionMode: Indexed, completions: 5, backoffLimitPerIndex: 1}
  - spec: {parallelism: 0, podReplacementPolicy: TerminatingOrFailed, template: {spec: {restartPolicy: OnFailure}}}
  statuses:
  - {variant: 3, status: {startTime: "2020-01-01T00:00:00Z", active: 1, ready: 1, terminating: 1, succeeded: 2,
        failed: 1, completedIndexes: "0-1", failedIndexes: "2", uncountedTerminatedPods: {succeeded: [a], failed: [b]},
        conditions: [{type: A, status: "True", reason: R, message: m, lastTransitionTime: "2020-01-01T00:00:00Z",
            lastProbeTime: "2020-01-01T00:00:00Z"}]}}
  - {variant: 2, status: {startTime: "2020-01-01T00:00:00Z", completionTime: "2020-01-02T00:00:00Z", succeeded: 1,
        conditions: [{type: SuccessCriteriaMet, status: "True"}, {type: Complete, status: "True"}]}}
  - {variant: 2, status: {startTime: "2020-01-01T00:00:00Z", failed: 1,
        conditions: [{type: FailureTarget, status: "True"}, {type: Failed, status: "True"}]}}
- apiVersion: batch/v1
  kind: CronJob
  template: spec.jobTemplate.spec.template
  minimal: {spec: {schedule: "7 3 29 2 *",
      jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: "i:1"}]}}}}}}
  variants:
  - spec: {timeZone: Europe/Oslo, startingDeadlineSeconds: 60, concurrencyPolicy: Forbid, suspend: true,
      successfulJobsHistoryLimit: 1, failedJobsHistoryLimit: 2,
      jobTemplate: {metadata: {labels: {a: b}}, spec: {completions: 1, parallelism: 1, backoffLimit: 2}}}
  - spec: {schedule: "@yearly", suspend: true, concurrencyPolicy: Replace}
  statuses:
  - {variant: 0, status: {active: [{apiVersion: batch/v1, kind: Job, namespace: "${ns}", name: j, uid: u}],
        lastScheduleTime: "2020-01-01T00:00:00Z", lastSuccessfulTime: "2020-01-01T00:00:00Z"}}
- apiVersion: autoscaling/v1
  kind: HorizontalPodAutoscaler
  minimal: {spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: absent}, maxReplicas: 3}}
  variants:
  - spec: {minReplicas: 2, targetCPUUtilizationPercentage: 50}
  statuses:
  - status: {observedGeneration: 1, lastScaleTime: "2020-01-01T00:00:00Z", currentReplicas: 1, desiredReplicas: 2,
      currentCPUUtilizationPercentage: 70}
- apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  minimal: {spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: absent}, maxReplicas: 3}}
  variants:
  - spec: {minReplicas: 2,
      metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}],
      behavior: {scaleUp: {stabilizationWindowSeconds: 10, selectPolicy: Min, policies: [{type: Pods, value: 1,
            periodSeconds: 60}, {type: Percent, value: 50, periodSeconds: 30}]}, scaleDown: {selectPolicy: Disabled}}}
  - spec: {metrics: [{type: ContainerResource,
          containerResource: {name: memory, container: c, target: {type: AverageValue, averageValue: 1Gi}}}]}
  - spec: {metrics: [{type: Pods, pods: {metric: {name: m, selector: {matchLabels: {a: b}}},
            target: {type: AverageValue, averageValue: 500m}}}]}
  - spec: {metrics: [{type: Object, object: {describedObject: {apiVersion: v1, kind: Service, name: s},
            metric: {name: m}, target: {type: Value, value: 1k}}}]}
  - spec: {metrics: [{type: External, external: {metric: {name: m}, target: {type: Value, value: "5"}}}]}
  statuses:
  - status: {observedGeneration: 1, lastScaleTime: "2020-01-01T00:00:00Z", currentReplicas: 1, desiredReplicas: 2,
      conditions: [{type: A, status: "True", reason: R, message: m, lastTransitionTime: "2020-01-01T00:00:00Z"},
        {type: B, status: "False"}]}
  - status: {desiredReplicas: 1,
      currentMetrics: [{type: Resource, resource: {name: cpu, current: {averageUtilization: 70, averageValue: 70m}}},
        {type: ContainerResource, containerResource: {name: cpu, container: c, current: {averageValue: 1m}}},
        {type: Pods, pods: {metric: {name: m}, current: {averageValue: "1"}}},
        {type: Object, object: {describedObject: {kind: Service, name: s}, metric: {name: m}, current: {value: "1"}}},
        {type: External, external: {metric: {name: m}, current: {value: "1"}}}]}
- apiVersion: policy/v1
  kind: PodDisruptionBudget
  minimal: {}
  variants:
  - spec: {minAvailable: 1, selector: {matchLabels: {a: b}}, unhealthyPodEvictionPolicy: AlwaysAllow}
  - spec: {maxUnavailable: 50%, selector: {}}
  statuses:
  - status: {observedGeneration: 1, disruptionsAllowed: 1, currentHealthy: 2, desiredHealthy: 1, expectedPods: 2,
      disruptedPods: {p: "2020-01-01T00:00:00Z"}, conditions: [{type: A, status: "True", reason: R, message: m,
          lastTransitionTime: "2020-01-01T00:00:00Z", observedGeneration: 1}]}
