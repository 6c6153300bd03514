//! Removes the query parameter `x-id`, in which the SDK names the operation. It is no part of the S3 API, and Google
//! Cloud Storage refuses some requests that have it (aws/aws-sdk-js-v3#6430).

use aws_sdk_s3::config::{ConfigBag, Intercept, RuntimeComponents};
use aws_smithy_runtime_api::{box_error::BoxError, client::interceptors::context::BeforeTransmitInterceptorContextMut};

#[derive(Debug)]
pub(super) struct PlainQuery;

/// None: the URI does not have it.
fn without_operation(uri: &str) -> Option<String> {
    let (path, query) = uri.split_once('?').filter(|(_, query)| query.contains("x-id="))?;
    let kept: Vec<&str> = query.split('&').filter(|pair| !pair.starts_with("x-id=")).collect();
    Some(if kept.is_empty() { path.to_owned() } else { format!("{path}?{}", kept.join("&")) })
}

impl Intercept for PlainQuery {
    fn name(&self) -> &'static str {
        "PlainQuery"
    }

    fn modify_before_signing(
        &self,
        context: &mut BeforeTransmitInterceptorContextMut<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        if let Some(uri) = without_operation(context.request().uri()) {
            context.request_mut().set_uri(uri)?;
        }
        Ok(())
    }
}
