//! Sends a request: in the form that its server needs (`quirks`), signed, and with retries (`retry`).
//!
//! Only payloads in memory can be sent again. The caller repeats a stream with [`S3Client::retries`].

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{
    ACCEPT_ENCODING, CONTENT_LENGTH, ETAG, HOST, IF_MATCH, IF_NONE_MATCH, RANGE, USER_AGENT,
};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use http_body_util::BodyExt;
use http_client::Response;
use serde::de::DeserializeOwned;

use crate::body::Payload;
use crate::client::{CallHead, PayloadMode, S3Call, S3Client};
use crate::error::{Error, S3Error};
use crate::quirks::{CHECKSUM_PREFIX, RequestForm, is_decompressed};
use crate::sign::{EMPTY_SHA256, UNSIGNED_PAYLOAD};
use crate::{CONTENT_MD5, encode, xml};

/// Maximum length of an error document in bytes. Real ones have about a kilobyte.
const ERROR_BYTES_MAX: usize = 1 << 20;

/// Returns the value of `Content-MD5` for a digest.
pub fn md5_header(digest: &[u8]) -> HeaderValue {
    HeaderValue::from_str(&STANDARD.encode(digest)).expect("base64 fits a header")
}

impl S3Client {
    /// Sends a request and returns its response. An unsuccessful response is an error.
    pub(crate) async fn send(&self, call: S3Call<'_>) -> Result<Response, Error> {
        let (call, mut payload) = call.split();
        let (digest, quirks) = (self.digest(&payload), &self.inner.quirks);
        let mut retries = self.retries();
        loop {
            let (form, spare) = (quirks.form_of(&call), payload.try_clone());
            let mut error = match self.attempt(&call, &form, &digest, payload).await {
                Ok(response) => {
                    quirks.note_success(&call, &form);
                    return Ok(response);
                }
                Err(error) => error,
            };
            quirks.note_failure(&call, &form);
            if let Error::S3(response) = &mut error {
                response.is_adapted_to = quirks.learn(&call, &form, response);
            }

            let Some(spare) = spare else { return Err(error) };
            if !retries.wait_after(&error, call.method != Method::POST).await {
                return Err(error);
            }
            payload = spare;
        }
    }

    /// Sends a request that can fail after the status 200, and returns the headers and the document
    /// `root` of its response.
    pub(crate) async fn send_slow<T: DeserializeOwned>(
        &self,
        mut call: S3Call<'_>,
        root: &str,
    ) -> Result<(HeaderMap, T), Error> {
        let mut retries = self.retries();
        loop {
            let spare = call.payload.try_clone().map(|payload| S3Call {
                method: call.method.clone(),
                headers: call.headers.clone(),
                payload,
                ..call
            });
            let mut response = self.send(call).await?;
            let headers = std::mem::take(&mut response.head.headers);
            let error = match xml::read(root, &response.collect(xml::DOCUMENT_BYTES_MAX).await?) {
                Ok(document) => return Ok((headers, document)),
                Err(error) => error,
            };

            let Some(spare) = spare.filter(|_| error.is_throttling()) else { return Err(error) };
            if !retries.wait_after(&error, true).await {
                return Err(error);
            }
            call = spare;
        }
    }

    async fn attempt(
        &self,
        call: &CallHead<'_>,
        form: &RequestForm,
        digest: &str,
        payload: Payload,
    ) -> Result<Response, Error> {
        let mut headers = call.headers.clone();
        if !form.has_checksums {
            let names = call.headers.keys().filter(|it| it.as_str().starts_with(CHECKSUM_PREFIX));
            names.for_each(|name| drop(headers.remove(name)));
        }
        if form.has_digest && call.method == Method::PUT && !headers.contains_key(CONTENT_MD5) {
            headers.extend(payload.md5().map(|md5| (CONTENT_MD5, md5_header(&md5))));
        }
        if !form.has_conditions {
            let (wanted, unwanted) = (headers.remove(IF_MATCH), headers.remove(IF_NONE_MATCH));
            self.check_condition(call, form, wanted, unwanted.is_some()).await?;
        }

        let outcome = self.exchange(&call.method, call, form, headers, digest, payload).await;
        match outcome {
            Err(Error::S3(error))
                if call.method == Method::HEAD && form.needs_reason(error.status) =>
            {
                Err(self.explain(call, form, error).await)
            }
            Ok(response) if call.method.is_safe() && is_decompressed(&response.head.headers) => {
                drop(response);
                let mut headers = call.headers.clone();
                headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
                self.exchange(&call.method, call, form, headers, digest, Payload::empty()).await
            }
            outcome => outcome,
        }
    }

    /// Returns the reason for the error of a HEAD, which only the body of a GET has.
    async fn explain(
        &self,
        call: &CallHead<'_>,
        form: &RequestForm,
        mut error: Box<S3Error>,
    ) -> Error {
        let mut headers = call.headers.clone();
        headers.insert(RANGE, HeaderValue::from_static("bytes=0-0"));
        match self.exchange(&Method::GET, call, form, headers, EMPTY_SHA256, Payload::empty()).await
        {
            Err(Error::S3(explained)) if explained.status == error.status => error = explained,
            // The server works, and rejects only some requests.
            Ok(_) if error.status == StatusCode::SERVICE_UNAVAILABLE => {
                error.code = "SlowDown".into()
            }
            _ => {}
        }
        Error::S3(error)
    }

    /// Checks the condition of a write as the server would, but not atomically.
    async fn check_condition(
        &self,
        call: &CallHead<'_>,
        form: &RequestForm,
        wanted: Option<HeaderValue>,
        must_be_absent: bool,
    ) -> Result<(), Error> {
        let query = Vec::from_iter(call.query.iter().filter(|it| it.0 == "versionId").copied());
        let head =
            CallHead { method: Method::HEAD, query: &query, headers: HeaderMap::new(), ..*call };
        let (headers, payload) = (HeaderMap::new(), Payload::empty());
        let found =
            match self.exchange(&head.method, &head, form, headers, EMPTY_SHA256, payload).await {
                Err(error) if error.is_not_found() => None,
                response => Some(response?.head.headers),
            };

        let unquoted = |etag: &HeaderValue| Some(etag.to_str().ok()?.trim_matches('"').to_owned());
        let etag = found.as_ref().and_then(|headers| unquoted(headers.get(ETAG)?));
        let is_other = wanted.is_some_and(|wanted| etag.is_none() || unquoted(&wanted) != etag);
        if is_other || (must_be_absent && found.is_some()) {
            return Err(Error::S3(Box::new(S3Error {
                status: StatusCode::PRECONDITION_FAILED,
                code: "PreconditionFailed".to_owned(),
                message: "The object has changed".to_owned(),
                ..S3Error::default()
            })));
        }
        Ok(())
    }

    async fn exchange(
        &self,
        method: &Method,
        call: &CallHead<'_>,
        form: &RequestForm,
        mut headers: HeaderMap,
        digest: &str,
        payload: Payload,
    ) -> Result<Response, Error> {
        let (host, mut target) = form.locate(call.bucket, call.key);
        let endpoint = host.as_ref().unwrap_or(&form.route.endpoint);
        if !call.query.is_empty() {
            target = format!("{target}?{}", encode::query(call.query));
        }
        let too_long = |_| Error::Request(format!("{target:?} is too long for a URI"));
        let uri = target.parse().map_err(too_long)?;

        headers.insert(HOST, endpoint.authority().clone());
        // GCS changes this header before it verifies the signature.
        let encoding = headers.remove(ACCEPT_ENCODING);
        if let Some(credentials) = &self.inner.credentials {
            credentials.sign(&form.route.region, method, &target, digest, &mut headers)?;
        }
        headers.extend(encoding.map(|value| (ACCEPT_ENCODING, value)));
        headers.entry(USER_AGENT).or_insert(HeaderValue::from_static(wire::USER_AGENT));
        let length = payload.length();
        if length > 0 || matches!(*method, Method::PUT | Method::POST) {
            headers.insert(CONTENT_LENGTH, HeaderValue::from(length));
        }

        let mut request = Request::new(payload.into_body().map_err(Into::into).boxed_unsync());
        (*request.method_mut(), *request.uri_mut()) = (method.clone(), uri);
        *request.headers_mut() = headers;
        let response = self.inner.http.send_to(endpoint, request).await?;
        if response.head.status.is_success() {
            return Ok(response);
        }

        let (status, headers) = (response.head.status, response.head.headers.clone());
        // The status is enough for an error, so it is returned even if the body cannot be read.
        let body = response.collect(ERROR_BYTES_MAX).await.unwrap_or_default();
        Err(xml::error(status, &headers, &body))
    }

    /// Returns the payload's digest for the signature, or its substitute.
    fn digest(&self, payload: &Payload) -> String {
        if !self.is_signed() || payload.length() == 0 {
            return EMPTY_SHA256.into();
        }
        match self.inner.payload {
            PayloadMode::Unsigned => UNSIGNED_PAYLOAD.into(),
            PayloadMode::Signed => payload.sha256().unwrap_or_else(|| UNSIGNED_PAYLOAD.into()),
        }
    }
}
