//! GetObject and HeadObject.

use super::{HttpRequest, HttpResponse, StorageTier, Vendor, VendorBucket, VendorObject};

/// The stored bytes, or the range of them that is asked for.
fn stored(request: &HttpRequest, object: &VendorObject) -> HttpResponse {
    let range = request.header("range").and_then(|range| range.strip_prefix("bytes=")?.split_once('-'));
    let range = range.and_then(|(first, last)| first.parse::<usize>().ok().zip(last.parse::<usize>().ok()));
    let size = object.body.len();
    let response = match range {
        None => HttpResponse::new(200, &object.body[..]),
        Some((first, _)) if first >= size => return HttpResponse::error(416, "InvalidRange"),
        Some((first, last)) => {
            let last = last.min(size - 1);
            let part = HttpResponse::new(206, &object.body[first..=last]);
            part.with("content-range", format!("bytes {first}-{last}/{size}"))
        }
    };
    let response = response.with("etag", object.etag());
    if object.decompressed.is_some() { response.with("content-encoding", "gzip") } else { response }
}

impl VendorBucket {
    pub(super) fn object(&self, request: &HttpRequest) -> HttpResponse {
        let found = self.objects.get(&request.key).and_then(|versions| {
            let id = request.parameter("versionId").map_or(versions.len().checked_sub(1), |id| id.parse().ok())?;
            Some((id, versions.get(id)?))
        });
        let Some((id, object)) = found.filter(|(_, object)| !object.is_deleted) else {
            // Ceph checks the right to list without the key as its prefix: https://github.com/ceph/ceph/pull/68577
            let is_hidden = self.vendor == Vendor::Ceph16 && self.list_prefix.is_some();
            return if is_hidden {
                HttpResponse::error(403, "AccessDenied")
            } else {
                HttpResponse::error(404, "NoSuchKey")
            };
        };
        let mut response = match &object.decompressed {
            _ if object.is_denied => return HttpResponse::error(403, "AccessDenied"),
            _ if matches!(object.tier, StorageTier::Archived | StorageTier::Restoring) && !request.is_head => {
                return HttpResponse::error(403, "InvalidObjectState");
            }
            Some(plain) if self.vendor == Vendor::Google => transcoded(request, object, plain),
            _ => stored(request, object),
        };
        response
            .headers
            .extend(object.metadata.iter().map(|(name, value)| (format!("x-amz-meta-{name}"), value.clone())));
        if self.is_versioned && self.vendor != Vendor::Google {
            response = response.with("x-amz-version-id", id.to_string());
        }
        response
    }
}

/// Unless the client accepts gzip, Google sends the whole object decompressed, without a length and whatever the range:
/// <https://cloud.google.com/storage/docs/transcoding>. A signature must not cover that header, which Google changes
/// on the way: <https://github.com/aws/aws-sdk-go-v2/issues/1816>.
fn transcoded(request: &HttpRequest, object: &VendorObject, plain: &[u8]) -> HttpResponse {
    if request.header("authorization").is_some_and(|signature| signature.contains("accept-encoding")) {
        HttpResponse::error(403, "SignatureDoesNotMatch")
    } else if request.header("accept-encoding").is_some_and(|accepted| accepted.contains("gzip")) {
        stored(request, object)
    } else {
        HttpResponse { status: 200, headers: Vec::new(), body: plain.to_vec() }
            .with("etag", format!("W/{}", object.etag()))
    }
}
