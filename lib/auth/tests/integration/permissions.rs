//! The policies of users and sessions together with those of buckets and roles.

use auth::{
    AccessQuery, AccessRules, AccessVerdict, Action, Permissions, Policy, RequestProperties,
    Requester, ServiceCall, UserIdentity, authorize, authorize_call,
};
use wire::om::{
    ADMIN_POLICY_PREFIX, BUILT_IN_POLICIES, Credential, EffectivePolicy, Principal,
    PrincipalBinding, PrincipalKind, UserId, UserInfo,
};

const ACCOUNT: &str = "111122223333";
const ARN: &str = "arn:aws:iam::111122223333:user/ci";

fn document(statement: &str) -> String {
    format!(r#"{{"Version":"2012-10-17","Statement":{{{statement}}}}}"#)
}

/// Returns the user `ci` with a policy for each statement.
fn user(own: &[&str], of_session: &[&str]) -> (UserIdentity, Permissions) {
    let policies = |statements: &[&str]| {
        let policy = |text: &&str| EffectivePolicy {
            origin: String::new(),
            document: document(text),
            dialect: Default::default(),
        };
        statements.iter().map(policy).collect()
    };
    let credential = Credential {
        principal: Principal {
            is_s3_only: false,
            kind: PrincipalKind::User,
            id: "AIDA1".into(),
            name: "ci".into(),
            arn: ARN.into(),
            tags: Default::default(),
            session: None,
            may_administer: true,
        },
        policies: policies(own),
        session_policies: policies(of_session),
        expires_ms: None,
        last_used_ms: None,
        dependencies: String::new(),
    };

    let account = UserInfo { id: UserId(ACCOUNT.into()), display_name: "a".into(), email: None };
    let permissions = Permissions::of(&credential, |it| Policy::parse_identity(&it.document).ok());
    (UserIdentity::new("AK", account, Some(credential.principal)), permissions)
}

#[test]
fn every_combination_of_policies_is_judged_as_on_aws() {
    let allow = r#""Effect":"Allow","Action":"s3:PutObject","Resource":"arn:aws:s3:::bucket/${aws:username}/*""#;
    let other = r#""Effect":"Allow","Action":"s3:*","Resource":"arn:aws:s3:::other/*""#;
    let deny = r#""Effect":"Deny","Action":"s3:Put*","Resource":"*""#;
    let unknown = r#""Effect":"Permit""#;
    let lists: [&[&str]; 5] = [&[], &[allow], &[other], &[allow, deny], &[allow, unknown]];
    let bucket_rules =
        [None, Some(("Allow", ARN)), Some(("Allow", ACCOUNT)), Some(("Deny", ACCOUNT))];

    for (own, of_session) in lists.iter().flat_map(|own| lists.map(|session| (*own, session))) {
        for (rule, owner) in bucket_rules.iter().flat_map(|rule| [(*rule, ACCOUNT), (*rule, "x")]) {
            let (identity, permissions) = user(own, of_session);
            let policy = rule.map(|(effect, principal)| {
                let text = format!(
                    r#""Effect":"{effect}","Principal":{{"AWS":"{principal}"}},"Action":"s3:*",
                       "Resource":"arn:aws:s3:::bucket/*""#
                );
                let binding =
                    PrincipalBinding { name: ARN.into(), id: "AIDA1".into(), former_arn: None };
                Policy::parse(document(&text).as_bytes(), "bucket").unwrap().bound_to(&[binding])
            });
            let rules = AccessRules {
                owner: Some(owner),
                policy: policy.as_ref(),
                permissions: Some(&permissions),
                ..AccessRules::default()
            };
            let (requester, conditions) =
                (Requester::User(&identity), RequestProperties::default());
            let question = AccessQuery {
                bucket: Some("bucket"),
                key: Some("ci/file"),
                ..AccessQuery::of_service(requester, Action::PutObject, conditions)
            };

            let is_denied = rule.is_some_and(|(effect, _)| effect == "Deny")
                || [own, of_session].iter().any(|list| list.len() == 2);
            let is_granted = match owner == ACCOUNT {
                true => own == [allow] || rule == Some(("Allow", ARN)),
                false => own == [allow] && rule.is_some(),
            };
            let expected =
                !is_denied && is_granted && (of_session.is_empty() || of_session == [allow]);
            let verdict = authorize(&question, &rules);
            assert_eq!(
                matches!(verdict, AccessVerdict::Allowed(_)),
                expected,
                "{verdict:?} for {own:?}, session {of_session:?}, {rule:?} of {owner}"
            );
        }
    }
}

#[test]
fn only_its_own_prefix_allows_an_admin_action() {
    let is_allowed = |statements: &[&str]| {
        let (identity, permissions) = user(statements, &[]);
        let call = ServiceCall {
            requester: Requester::User(&identity),
            provider: None,
            action: "admin:GetStatus",
            resource: "*",
            values: &[],
            conditions: RequestProperties::default(),
        };
        matches!(authorize_call(&call, &permissions), AccessVerdict::Allowed(_))
    };

    let named = r#""Effect":"Allow","Action":"Admin:Get*""#;
    assert!(is_allowed(&[named]));
    assert!(!is_allowed(&[named, r#""Effect":"Deny","Action":"*","Resource":"*""#]));
    for action in [r#""Action":"*""#, r#""NotAction":"s3:*""#, r#""NotAction":"admin:Set*""#] {
        assert!(
            !is_allowed(&[&format!(r#""Effect":"Allow",{action},"Resource":"*""#)]),
            "{action}"
        );
    }
    let wildcard = document(r#""Effect":"Allow","Action":"adm*:*","Resource":"*""#);
    assert!(Policy::parse_identity(&wildcard).is_err());
}

#[test]
fn the_name_of_a_ready_made_policy_tells_whether_it_has_admin_actions() {
    for policy in BUILT_IN_POLICIES {
        let parsed = Policy::parse_identity(&policy.document()).unwrap();
        assert_eq!(parsed.names_admin_actions(), policy.name.starts_with(ADMIN_POLICY_PREFIX));
    }
}

#[test]
fn a_stored_denial_of_an_account_holds_for_its_users() {
    let (mut identity, permissions) =
        user(&[r#""Effect":"Allow","Action":"*","Resource":"*""#], &[]);
    identity.user_id = "bob".to_owned();
    for (condition, is_denied) in [
        (r#""StringEquals":{"aws:userid":"bob"}"#, true),
        (r#""StringEquals":{"aws:username":"bob"}"#, true),
        (r#""ArnEquals":{"aws:PrincipalArn":"arn:aws:iam::bob:user/bob"}"#, true),
        (r#""StringEquals":{"aws:PrincipalAccount":"bob"}"#, true),
        (r#""StringLike":{"aws:username":"b*"}"#, false),
        (r#""StringLike":{"aws:userid":"b*"}"#, true),
    ] {
        let text = format!(
            r#""Effect":"Deny","Principal":"*","Action":"s3:*","Resource":"arn:aws:s3:::bucket",
               "Condition":{{{condition}}}"#
        );
        let policy = Policy::parse(document(&text).as_bytes(), "bucket").unwrap();
        let (policy, permissions) = (Some(&policy), Some(&permissions));
        let rules = AccessRules { owner: Some("bob"), policy, permissions, ..Default::default() };
        let question = AccessQuery {
            bucket: Some("bucket"),
            ..AccessQuery::of_service(
                Requester::User(&identity),
                Action::ListBucket,
                Default::default(),
            )
        };
        let verdict = authorize(&question, &rules);
        assert_eq!(matches!(verdict, AccessVerdict::Denied(_)), is_denied, "{condition}");
    }
}
