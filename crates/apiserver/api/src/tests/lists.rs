//! Long lists: whatever their steps and pages, they hold each match once, of one revision.

use super::*;

/// Pods `p0000`.. of the default namespace: every third is labelled, every second bound to the node `n`. Another namespace
/// lies before it and one behind.
fn with_pods(n_pods: usize) -> Cluster {
    let pod = |namespace: &str, i: usize| {
        let (name, labels) = (format!("p{i:04}"), json!({"third": i.is_multiple_of(3).to_string()}));
        let node = if i.is_multiple_of(2) { "n" } else { "" };
        let pod = json!({"metadata": {"name": name, "labels": labels}, "spec": {"nodeName": node}});
        Op::Create { key: Key::new(registry::POD, namespace, &name), object: objects::record::encode(&pod) }
    };
    let ops = (0..n_pods).map(|i| pod("default", i)).chain([pod("a", 0), pod("z", 0)]);
    let mut cluster = Cluster::new();
    cluster.write(ops);
    cluster
}

fn pods(labels: &str, fields: &str, limit: usize) -> Request {
    let mut list = request(Verb::List, "pods", "", Value::Null);
    (list.options.label_selector, list.options.field_selector) = (labels.into(), fields.into());
    list.options.limit = limit;
    list
}

/// A page, and the steps that it took.
fn page(cluster: &mut Cluster, list: &Request) -> (ListReply, usize) {
    let view = cluster.view();
    match to_its_end(step(list, &view, &mut Context { now: NOW, rng: &mut cluster.rng })) {
        (Step::Answer(Reply::List(page)), n_steps) => (page, n_steps),
        (other, _) => panic!("a list was asked for: {other:?}"),
    }
}

#[test]
fn pages_hold_each_match_once_wherever_steps_end() {
    let selectors = [("", "", 1), ("third=true", "", 3), ("", "spec.nodeName=n", 2)];
    for n_pods in [0, 1, 255, 256, 257, 512, 770] {
        let mut cluster = with_pods(n_pods);
        for ((labels, fields, every), limit) in selectors.iter().flat_map(|s| [0, 85, 255, 256, 257].map(|l| (s, l))) {
            let case = format!("{n_pods} pods, {labels:?}, {fields:?}, limit {limit}");
            let expected: Vec<String> = (0..n_pods).step_by(*every).map(|i| format!("p{i:04}")).collect();
            let (mut list, mut names) = (pods(labels, fields, limit), Vec::new());
            loop {
                let (page, _) = page(&mut cluster, &list);
                let objects = page.items.iter().map(|json| serde_json::from_slice::<Value>(json).unwrap());
                names.extend(objects.map(|object| object.text("metadata.name").to_string()));
                let n_left = (expected.len() - names.len()) as u64;
                assert_eq!(page.remaining, (*every == 1 && n_left > 0).then_some(n_left), "{case}");
                assert_eq!(page.continue_token.is_empty(), n_left == 0, "{case}");
                if n_left == 0 {
                    break;
                }
                assert_eq!(page.items.len(), limit, "{case}");
                list.options.continue_token = page.continue_token;
            }
            assert_eq!(names, expected, "{case}");
        }
    }
}

#[test]
fn a_step_is_bounded_and_a_selected_page_looks_no_further_than_the_next_match() {
    let mut cluster = with_pods(1000);
    let mut n_steps = |labels, limit| page(&mut cluster, &pods(labels, "", limit)).1;
    assert_eq!(n_steps("", 0), 4);
    assert_eq!(n_steps("third=never", 10), 4, "what does not match is work, too");
    assert_eq!(n_steps("third=true", 10), 1);
}

#[test]
fn the_rest_is_counted_in_larger_steps_and_over_all_namespaces() {
    let everywhere = Request { namespace: String::new(), ..pods("", "", 10) };
    let (page, n_steps) = page(&mut with_pods(5000), &everywhere);
    assert_eq!((page.items.len(), page.remaining, n_steps), (10, Some(4992), 3));
}

#[test]
fn what_changes_between_steps_is_not_in_the_list() {
    let mut cluster = with_pods(600);
    let (list, before) = (pods("", "", 0), cluster.view());
    let begun = step(&list, &before, &mut Context { now: NOW, rng: &mut cluster.rng });
    let key = Key::new(registry::POD, "default", "p0599");
    let delete = Op::Delete { assumed: before.get(&key).unwrap().header.revision, key };
    cluster.write([delete]);
    let (Step::Answer(Reply::List(whole)), 3) = to_its_end(begun) else { panic!("a list of three steps") };
    assert_eq!((whole.items.len(), whole.revision), (600, before.revision()));
    assert_eq!(page(&mut cluster, &list).0.items.len(), 599);
}

#[test]
fn an_expired_list_can_continue_at_the_current_revision() {
    let (mut cluster, mut list) = (with_pods(3), pods("", "", 2));
    list.options.continue_token = page(&mut cluster, &list).0.continue_token;
    cluster.object(&request(Verb::Create, "pods", "", pod("q")));
    cluster.state = cluster.state.without_history();
    let expired = cluster.run(&list).unwrap_err().to_json();
    assert_eq!(expired["code"], 410);
    list.options.continue_token = expired.text("metadata.continue").into();
    let rest = cluster.object(&list);
    assert_eq!(Vec::from_iter(rest.items("items").iter().map(|pod| pod.text("metadata.name"))), ["p0002", "q"]);
}
