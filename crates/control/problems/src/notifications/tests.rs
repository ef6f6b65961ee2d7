//! What a receiver gets, in which form, and when.

use super::*;
use crate::tests::{CRASH, NODE_DOWN, World};
use expect_test::expect;
use objects::Value;

const RECEIVER: &str = "Secret kube-system/balsa-notify-a {data: {url: aHR0cDovL2Ev}}";

fn receiver(url: &str, format: &str) -> Result<Receiver, String> {
    Receiver::parse(&[(keys::URL.into(), url.into()), (keys::FORMAT.into(), format.into())].into())
}

/// Records the pending message as sent, as a leader does. Returns the names of its problems.
fn send(world: &mut World) -> String {
    let view = world.view();
    let secret = secrets(&view).next().unwrap();
    let (message, after) = Progress::of(secret, &view).pending(&view);
    let op = after.store(secret, &view, "uid", world.now);
    world.write([op]);
    let names = |all: &[Arc<Problem>]| Vec::from_iter(all.iter().map(|one| one.open_name())).join(",");
    format!("+{} -{}", names(&message.opened), names(&message.ended))
}

fn message(changes: &str) -> Message {
    let mut world = World::new();
    world.change(changes);
    world.run(30);
    as_alerts(&Message::default(), &[], &world.view(), world.now)
}

fn text(url: &str, format: &str, message: &Message) -> String {
    let request = request(&receiver(url, format).unwrap(), message, test_cluster::START).unwrap();
    let headers = request.headers().iter().map(|(name, value)| format!("{name}: {}\n", value.to_str().unwrap()));
    let body = String::from_utf8_lossy(request.body());
    let body = serde_json::from_str::<Value>(&body).map_or(body.to_string(), |json| format!("{json:#}"));
    format!("{} {}\n{}\n{body}", request.method(), request.uri(), String::from_iter(headers))
}

#[test]
fn a_problem_is_sent_once_when_it_opens_and_once_when_it_ends() {
    let mut world = World::new();
    world.change(&format!("{RECEIVER}\n{NODE_DOWN}"));
    world.run(30);
    assert_eq!(send(&mut world), "+node.a -");
    world.elect();
    world.run(120);
    assert_eq!(send(&mut world), "+ -");
    world.change(include_str!("../../test_data/healthy.txt"));
    world.run(30);
    assert_eq!([send(&mut world), send(&mut world)], ["+ -node.a", "+ -"]);
}

#[test]
fn an_alert_ends_when_its_labels_change() {
    let mut world = World::new();
    world.change(CRASH);
    world.run(30);
    let mut earlier = Vec::new();
    let mut alerts = |world: &World| {
        let message = as_alerts(&Message::default(), &earlier, &world.view(), world.now);
        let describe = |one: &Arc<Problem>| format!("{} {} {}", one.open_name(), one.reason, one.ended.is_some());
        earlier = message.opened.clone();
        Vec::from_iter(message.problems().map(describe))
    };
    assert_eq!([alerts(&world), alerts(&world)], [["deployment.web CrashLoop false"]; 2]);
    world.change(&CRASH.replace("exitCode: 3", "exitCode: 137, reason: OOMKilled"));
    world.run(10);
    assert_eq!(alerts(&world), ["deployment.web OutOfMemory false", "deployment.web CrashLoop true"]);
}

#[test]
fn a_new_url_gets_the_open_problems() {
    let mut world = World::new();
    world.change(&format!("{RECEIVER}\n{CRASH}"));
    world.run(30);
    assert_eq!([send(&mut world), send(&mut world)], ["+deployment.web -", "+ -"]);
    world.change(&RECEIVER.replace("aHR0cDovL2Ev", "aHR0cDovL2Iv"));
    assert_eq!(send(&mut world), "+deployment.web -");
}

#[test]
fn a_problem_that_is_deleted_with_its_namespace_ends_under_its_name() {
    let mut world = World::new();
    world.change(&format!("{RECEIVER}\n{CRASH}"));
    world.run(30);
    send(&mut world);
    world.change("Deployment web null");
    world.change("Problem deployment.web null");
    world.run(2);
    let view = world.view();
    let (message, _) = Progress::of(secrets(&view).next().unwrap(), &view).pending(&view);
    assert_eq!(Vec::from_iter(message.ended.iter().map(|one| one.id())), ["shop/deployment.web"]);
    assert_eq!(view.list(registry::PAST_PROBLEM, "shop", None).count(), 0);
}

#[test]
fn a_silenced_problem_is_sent_when_the_silence_ends() {
    let mut world = World::new();
    let end = world.now.plus_secs(100).rfc3339();
    world.change(&format!(
        "{RECEIVER}\n{CRASH}\nConfigMap kube-system/balsa-silences {{data: {{shop.deployment.web: '{end}'}}}}"
    ));
    world.run(90);
    assert_eq!(send(&mut world), "+ -");
    world.run(20);
    assert_eq!(send(&mut world), "+deployment.web -");
}

#[test]
fn a_problem_that_outlasts_its_silence_is_sent_again() {
    let mut world = World::new();
    world.change(&format!("{RECEIVER}\n{CRASH}"));
    world.run(30);
    assert_eq!(send(&mut world), "+deployment.web -");
    let end = world.now.plus_secs(10).rfc3339();
    world.change(&format!("ConfigMap kube-system/balsa-silences {{data: {{all: '{end}'}}}}"));
    world.run(20);
    assert_eq!([send(&mut world), send(&mut world)], ["+deployment.web -", "+ -"]);
}

#[test]
fn each_format_has_its_request() {
    let message = message(NODE_DOWN);
    let all = [
        text("https://ntfy.sh/topic", "", &message),
        text("https://hooks.slack.com/services/x", "", &message),
        text("http://u:p%40@alerts:9093", "alertmanager", &message),
        text("http://beat/x", "heartbeat", &message),
        text("http://hook/x", "", &message),
    ];
    expect_test::expect_file!["../../test_data/requests.txt"].assert_eq(&(all.join("\n\n") + "\n"));
}

#[test]
fn a_tenants_text_is_no_mention_and_no_header() {
    let mut message = message(CRASH);
    let summary = "<!channel> @here \u{e9}".into();
    message.opened = vec![Arc::new(Problem { summary, ..Problem::clone(&message.opened[0]) })];
    assert!(text("http://a/", "slack", &message).contains("&lt;!channel&gt; @\u{200b}here"));
    assert!(text("http://a/t", "ntfy", &message).contains("x-title: =?UTF-8?B?"));
}

#[test]
fn a_long_message_is_cut_and_keeps_every_namespace() {
    let one = Problem::clone(&message(CRASH).opened[0]);
    let mut noisy = Problem { summary: "noise".into(), ..one.clone() };
    noisy.metadata.namespace = "default".into();
    let opened = std::iter::repeat_n(noisy, 500).chain([one]).map(Arc::new).collect();
    let text = text("http://a/t", "ntfy", &Message { opened, ..Message::default() });
    assert!(text.len() < 4_096 && text.contains("shop/web") && text.contains("more; run"), "{text}");
}

#[test]
fn a_message_that_keeps_failing_is_also_tried_in_brief() {
    let opened = vec![message(CRASH).opened[0].clone(); 500];
    let mut pacer = Pacer::default();
    let is_accepted = [(); 3].map(|()| {
        let message = Message { opened: opened.clone(), is_brief: pacer.wants_brevity(), ..Message::default() };
        pacer.failed(None, 0);
        text("http://hook/x", "", &message).len() < 20_000
    });
    assert_eq!(is_accepted, [false, false, true]);
}

#[test]
fn an_error_names_the_setting_and_not_the_url() {
    let cases = [("secret", ""), ("ftp://a/secret", ""), ("https://ntfy.sh/", ""), ("http://a/secret", "mail")];
    expect![[r#"
        url: must be an http or https URL
        url: must be an http or https URL
        url: must end with the topic, as in https://ntfy.sh/TOPIC
        format: must be one of webhook, slack, ntfy, alertmanager, heartbeat"#]]
    .assert_eq(&cases.map(|(url, format)| receiver(url, format).err().unwrap()).join("\n"));
}

#[test]
fn messages_are_grouped_limited_and_retried() {
    let [noisy, other] = [message(CRASH), message(NODE_DOWN)];
    let mut pacer = Pacer::default();
    let mut sent = Vec::new();
    for now_ms in (0..600_000).step_by(1_000) {
        if pacer.is_due(&noisy, None, now_ms) {
            pacer.succeeded(&noisy, now_ms);
            sent.push(now_ms / 1_000);
        }
    }
    assert_eq!((&sent[..2], sent.len()), (&[3, 8][..], 19));
    assert!(!pacer.is_due(&noisy, None, 600_000) && pacer.is_due(&other, None, 600_000));
    pacer.failed(Some(30), 600_000);
    assert!(!pacer.is_due(&other, None, 629_000) && pacer.is_due(&other, None, 630_000));
}
