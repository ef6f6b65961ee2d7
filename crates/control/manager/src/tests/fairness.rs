//! Expensive namespaces do not delay the others. The clock is virtual, and costs are modelled.

use super::*;

/// The name of a ReplicaSet in the namespace `noisy` starts with its cost in milliseconds.
fn cost_of(key: &Key) -> Duration {
    if key.kind != registry::REPLICA_SET || key.namespace != "noisy" {
        return Duration::ZERO;
    }
    Duration::from_millis(key.name.split('-').next().unwrap().parse().unwrap())
}

fn with_noisy_sets<F: Future<Output = ()>>(names: Vec<String>, story: impl FnOnce(Arc<House>) -> F) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let state = State::new();
    House::with(state).run_on(&runtime, Meter::Modelled(cost_of), |house| async move {
        started(&house).await;
        house.node("n");
        house.create(registry::NAMESPACE, json!({"metadata": {"name": "noisy"}}));
        house.quiet().await;
        for name in names {
            let template =
                json!({"metadata": {"labels": {"a": name}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
            let spec = json!({"replicas": 0, "selector": {"matchLabels": {"a": name}}, "template": template});
            house
                .create(registry::REPLICA_SET, json!({"metadata": {"name": name, "namespace": "noisy"}, "spec": spec}));
        }
        story(house).await;
    });
}

async fn time_to_bind(house: &House) -> Duration {
    let start = Instant::now();
    house.deployment(1);
    house.until("a bound pod", |view| House::n_bound(view) == 1).await;
    start.elapsed()
}

fn all_are_observed(view: &View) -> bool {
    view.list(registry::REPLICA_SET, "noisy", None).all(|set| set.value().at("status.observedGeneration") == 1)
}

#[test]
fn a_backlog_delays_only_its_own_namespace() {
    with_noisy_sets((0..100).map(|i| format!("40-{i}")).collect(), |house| async move {
        assert!(time_to_bind(&house).await < Duration::from_millis(500));
        assert!(!all_are_observed(&house.front.store.view()));
        house.until("the backlog", all_are_observed).await;
    });
}

#[test]
fn keys_that_overrun_move_to_the_slow_lane_with_an_event() {
    with_noisy_sets((0..4).map(|i| format!("1000-{i}")).collect(), |house| async move {
        tokio::time::sleep(Duration::from_millis(2_100)).await;
        assert!(time_to_bind(&house).await < Duration::from_millis(100));
        house.until("the slow keys", all_are_observed).await;
        let is_reported = |view: &View| {
            let mut events = view.list(registry::EVENT, "noisy", None).map(|event| event.value());
            events.any(|event| event.text("reason") == "Throttled" && event.text("message").contains("25 ms of CPU"))
        };
        house.until("the event", is_reported).await;
    });
}

#[test]
fn endpoints_do_not_wait_for_a_workload() {
    with_noisy_sets(vec!["10000-a".into()], |house| async move {
        tokio::time::sleep(Duration::from_millis(10)).await;
        let (start, spec) = (Instant::now(), json!({"clusterIP": "None", "selector": {"a": "b"}}));
        house.create(registry::SERVICE, json!({"metadata": {"name": "s", "namespace": "default"}, "spec": spec}));
        house.until("the endpoints", |view| view.get(&Key::new(registry::ENDPOINTS, "default", "s")).is_some()).await;
        assert!(start.elapsed() < Duration::from_millis(100));
    });
}

#[test]
fn a_plan_stops_at_its_byte_budget() {
    House::new().run(|house| async move {
        started(&house).await;
        let create = |i| {
            let metadata = json!({"name": format!("m{i}"), "namespace": "default"});
            let object = json!({"metadata": metadata, "data": {"a": "x".repeat(1_000_000)}});
            controllers::Action::Create { kind: registry::CONFIG_MAP, object }
        };
        let prepared = crate::plans::Prepared::of(&house.front, (0..10).map(create).collect());
        assert_eq!((prepared.is_partial, prepared.n_bytes / 1_000_000), (true, 5));
    });
}

#[test]
fn a_creation_under_a_quota_is_admitted_when_it_is_carried_out_and_its_cost_is_reported() {
    let state = State::new();
    House::with(state).run(|house| async move {
        started(&house).await;
        let metadata = |name: &str| json!({"name": name, "namespace": "default"});
        house.create(registry::RESOURCE_QUOTA, json!({"metadata": metadata("q"), "spec": {"hard": {"pods": "2"}}}));
        let create = |name: &str| {
            let object = json!({"metadata": metadata(name), "spec": {"containers": [{"name": "c", "image": "i"}]}});
            controllers::Action::Create { kind: registry::POD, object }
        };
        house.quiet().await;
        let prepared = crate::plans::Prepared::of(&house.front, ["a", "b", "c"].map(create).into());
        let leader = house.front.store.leadership().borrow().active.unwrap();
        let (result, cost) =
            prepared.carry_out(&house.front, leader, (Meter::Modelled(|_| Duration::from_millis(1)), None)).await;
        assert!(result.unwrap_err().to_string().contains("exceeded quota"));
        assert_eq!(cost, Duration::from_millis(3));
        assert_eq!(house.front.store.view().list(registry::POD, "default", None).count(), 2);
    });
}
