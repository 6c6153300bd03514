//! Says from which node the ServiceAccount token of a node plugin is. Masters ask it before they give a node its right.

use super::api::{ApiError, ApiResult, within};
use crate::DRIVER_NAME;
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec, TokenReviewStatus};
use kube::{Api, Client, api::PostParams};
use std::time::Duration;

/// What the API server says about the pod that a token belongs to.
const NODE: &str = "authentication.kubernetes.io/node-name";
/// How long a review may take.
const PATIENCE: Duration = Duration::from_secs(5);

/// Asks the API server about tokens of one ServiceAccount.
pub struct TokenReviews {
    api: Api<TokenReview>,
    /// As the API server names it.
    user: String,
}

impl TokenReviews {
    /// For the ServiceAccount `NAMESPACE:NAME`.
    pub fn new(client: Client, account: &str) -> TokenReviews {
        TokenReviews { api: Api::all(client), user: format!("system:serviceaccount:{account}") }
    }

    /// The node on which the pod with this token runs; the inner error says why the token is no good.
    pub async fn node_of(&self, token: &str) -> ApiResult<Result<String, String>> {
        let spec = TokenReviewSpec { audiences: Some(vec![DRIVER_NAME.into()]), token: token.into() };
        let review = TokenReview { spec, ..TokenReview::default() };
        let reply = within(PATIENCE, self.api.create(&PostParams::default(), &review)).await?;
        let status = reply.status.ok_or_else(|| ApiError::Unavailable("a review without an answer".into()))?;
        Ok(judge(status, &self.user))
    }
}

fn judge(status: TokenReviewStatus, account: &str) -> Result<String, String> {
    // An API server that ignores audiences names none: the token may be for another service.
    let ours = status.audiences.unwrap_or_default().iter().any(|audience| audience == DRIVER_NAME);
    if status.authenticated != Some(true) || !ours {
        return Err(format!("the API server does not know the token: {}", status.error.unwrap_or_default()));
    }
    let user = status.user.unwrap_or_default();
    let name = user.username.unwrap_or_default();
    if name != account {
        return Err(format!("the token is of {name}, not of {account}"));
    }
    let node = user.extra.unwrap_or_default().remove(NODE).and_then(|names| names.into_iter().next());
    node.filter(|node| !node.is_empty()).ok_or_else(|| "the token is bound to no pod on a node".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::authentication::v1::UserInfo;

    #[test]
    fn only_a_pod_of_the_account_proves_its_node() {
        const ACCOUNT: &str = "system:serviceaccount:fusefs:fusefs-csi-node";
        let status = |authenticated, audience: &str, username: &str, node: Option<&str>| TokenReviewStatus {
            audiences: Some(vec![audience.into()]),
            authenticated: Some(authenticated),
            error: None,
            user: Some(UserInfo {
                username: Some(username.into()),
                extra: node.map(|node| [(NODE.to_owned(), vec![node.to_owned()])].into()),
                ..UserInfo::default()
            }),
        };
        let ask = |status| judge(status, ACCOUNT);
        assert_eq!(ask(status(true, DRIVER_NAME, ACCOUNT, Some("node-a"))), Ok("node-a".into()));
        assert!(ask(status(false, DRIVER_NAME, ACCOUNT, Some("node-a"))).is_err());
        assert!(ask(status(true, "https://kubernetes", ACCOUNT, Some("node-a"))).is_err());
        assert!(ask(status(true, DRIVER_NAME, "system:serviceaccount:x:y", Some("node-a"))).is_err());
        assert!(ask(status(true, DRIVER_NAME, ACCOUNT, None)).is_err());
    }
}
