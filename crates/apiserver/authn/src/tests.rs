//! Tokens from signing to rejection.

use super::*;
use objects::ValueExt;
use objects::{Key, registry};
use state::{LeaderId, Op, State, Txn};

const NOW: Timestamp = Timestamp(1_700_000_000_000);

fn apply(state: &mut State, op: Op) -> View {
    state.apply(LeaderId::default(), &Txn { ops: vec![op], ..Txn::default() });
    View::new(state.clone())
}

fn renew_key(state: &mut State) -> View {
    let mut context = api::Context { now: NOW, rng: &mut stdx::Rng::new(1) };
    apply(state, upkeep::signing_key(&View::new(state.clone()), &mut context).unwrap())
}

#[tokio::test]
async fn a_token_ends_with_its_time_its_key_or_its_account() {
    let (mut state, authenticator) = (State::new(), Authenticator::default());
    let account = Key::new(registry::SERVICE_ACCOUNT, "n", "a");
    let object = objects::record::encode(&json!({"metadata": {"name": "a", "namespace": "n", "uid": "u"}}));
    apply(&mut state, Op::Create { key: account.clone(), object });
    let view = renew_key(&mut state);
    let claims = api::tokens::claims(&view, view.get(&account).unwrap(), None, &[], Some((NOW, 600)));
    let token = authenticator.sign(&view, &claims).unwrap();
    let user = async |view: &View, token: &str, now| {
        authenticator.review(view, token, &[], now).await.ok().map(|status| identity_in(&status))
    };
    assert_eq!(user(&view, &token, NOW).await, Some(Identity::service_account("n", "a")));
    assert_eq!(user(&view, &token, NOW.plus_secs(600)).await, None);
    let mut accepted = Accepted::new(token.as_str().into());
    let mut is_still_valid = |view: &View, now| authenticator.recheck(view, &mut accepted, now).is_ok();
    assert_eq!([is_still_valid(&view, NOW), is_still_valid(&view, NOW.plus_secs(600))], [true, false]);
    assert_eq!(user(&view, &token[..token.rfind('.').unwrap() + 1], NOW).await, None);
    assert!(authenticator.review(&view, &token, &["vault".into()], NOW).await.is_err());

    let assumed = view.get(&account).unwrap().header.revision;
    let deleted = apply(&mut state.clone(), Op::Delete { key: account, assumed });
    assert_eq!((user(&deleted, &token, NOW).await, is_still_valid(&deleted, NOW)), (None, false));

    for (from, to, is_valid) in [("signing.key", "old.key", true), ("old.key", "retired", false)] {
        let stored = View::new(state.clone()).get(&objects::token::signing_secret()).unwrap().clone();
        let mut secret = stored.value();
        secret["data"][to] = secret.object("data").remove(from).unwrap();
        let view = apply(&mut state, api::change(&stored, secret).unwrap());
        let view = if is_valid { renew_key(&mut state) } else { view };
        assert_eq!(user(&view, &token, NOW).await.is_some(), is_valid);
        assert_eq!(is_still_valid(&view, NOW), is_valid);
    }
}

#[test]
fn a_provider_names_users_but_no_built_in_ones() {
    let settings = oidc::Settings {
        issuer: "https://i".into(),
        client_id: "c".into(),
        username_claim: "email".into(),
        groups_claim: "groups".into(),
        ..Default::default()
    };
    let claims = json!({"iss": "https://i", "aud": ["c"], "exp": NOW.0 / 1_000 + 1, "email": "a@b", "groups": ["dev", "system:masters", "balsa:masters"]});
    assert_eq!(settings.identity(&claims, NOW), Ok(Identity { user: "a@b".into(), groups: vec!["dev".into()] }));
    for (claim, value) in [
        ("iss", json!("https://j")),
        ("aud", json!("d")),
        ("exp", json!(null)),
        ("email", json!("system:balsa")),
        ("email_verified", json!(false)),
    ] {
        let mut claims = claims.clone();
        claims[claim] = value;
        assert!(settings.identity(&claims, NOW).is_err(), "{claim}");
    }
}
