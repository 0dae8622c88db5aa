//! Has OpenSSL build and validate the path from a peer's certificate to the trust store (RFC 5280, section 6).
//!
//! OpenSSL checks the signatures, the dates, and the constraints on CAs, names and policies. Its two callbacks make it admit what
//! Java admits.

use std::ffi::c_int;

use foreign_types::{ForeignType, ForeignTypeRef};
use openssl::asn1::{Asn1Object, Asn1Time};
use openssl::error::ErrorStack;
use openssl::stack::Stack;
use openssl::x509::store::{X509Store, X509StoreBuilder};
use openssl::x509::verify::{X509VerifyFlags, X509VerifyParam};
use openssl::x509::{X509, X509Ref, X509StoreContext, X509StoreContextRef};
use openssl_sys as ffi;
use rustls::CertificateError;
use rustls::pki_types::UnixTime;

use super::certificate::{common_name, is_root, is_same_name, is_signed_by};
use super::error::Flaw;

const ANY_POLICY: &str = "2.5.29.32.0";

type VerifyCallback = unsafe extern "C" fn(c_int, *mut ffi::X509_STORE_CTX) -> c_int;
type IssuerCallback = unsafe extern "C" fn(*mut ffi::X509_STORE_CTX, *mut ffi::X509, *mut ffi::X509) -> c_int;

// The crate `openssl-sys` lacks these.
unsafe extern "C" {
    fn X509_STORE_set_verify_cb(store: *mut ffi::X509_STORE, callback: VerifyCallback);
    fn X509_STORE_set_check_issued(store: *mut ffi::X509_STORE, callback: IssuerCallback);
    fn X509_VERIFY_PARAM_add0_policy(
        parameters: *mut ffi::X509_VERIFY_PARAM,
        policy: *mut ffi::ASN1_OBJECT,
    ) -> c_int;
}

/// Why a path is refused.
pub(super) struct DeadEnd {
    pub error: CertificateError,
    /// The issuer without which another path may succeed. `None` if the fault is in the peer's own certificate.
    pub issuer: Option<X509>,
}

impl DeadEnd {
    /// Blames the certificate at `depth`, where the peer's own is at 0.
    pub fn at(path: &[X509], depth: usize, error: CertificateError) -> DeadEnd {
        let issuer = if depth > 0 { path.get(depth).cloned() } else { None };
        DeadEnd { error, issuer }
    }
}

/// Finds a valid path from `own` through some of the `issuers` to one of the `anchors`, which `check` also accepts.
///
/// OpenSSL takes the first issuer that fits, and never backtracks. Two CAs may share a name, and a CA may have certificates from
/// several roots. So each issuer that leads to a dead end is left out of the next attempt.
pub(super) fn find(
    own: &X509Ref,
    mut issuers: Vec<X509>,
    mut anchors: Vec<X509>,
    now: UnixTime,
    check: impl Fn(&[X509]) -> Result<(), DeadEnd>,
) -> Result<(), CertificateError> {
    // OpenSSL reads no dates without a path, but an expiry closes a connection even after its CA has left the store.
    let has_expired = Asn1Time::from_unix(unix_seconds(now)).is_ok_and(|now| own.not_after() < now);
    let mut reported = if has_expired { CertificateError::Expired } else { CertificateError::UnknownIssuer };
    loop {
        let outcome = validate(own, &issuers, &anchors, now).map_err(|_| CertificateError::BadEncoding)?;
        let Err(DeadEnd { error, issuer }) = outcome.and_then(|path| check(&path)) else { return Ok(()) };
        if importance(&error) > importance(&reported) {
            reported = error;
        }

        let candidates = issuers.len() + anchors.len();
        issuers.retain(|other| Some(other) != issuer.as_ref());
        anchors.retain(|other| Some(other) != issuer.as_ref());
        if issuers.len() + anchors.len() == candidates {
            return Err(reported);
        }
    }
}

/// Revocation and expiry come first, since they also close open connections.
fn importance(error: &CertificateError) -> u8 {
    match error {
        CertificateError::Revoked => 3,
        CertificateError::Expired => 2,
        CertificateError::UnknownIssuer => 0,
        _ => 1,
    }
}

/// Makes one attempt. The path begins with `own`, and ends with an anchor.
fn validate(
    own: &X509Ref,
    issuers: &[X509],
    anchors: &[X509],
    now: UnixTime,
) -> Result<Result<Vec<X509>, DeadEnd>, ErrorStack> {
    let store = store(anchors, now)?;
    let mut untrusted = Stack::new()?;
    for issuer in issuers {
        untrusted.push(issuer.clone())?;
    }

    X509StoreContext::new()?.init(&store, own, &untrusted, |context| {
        let is_valid = context.verify_cert()?;
        let path: Vec<X509> = context.chain().into_iter().flatten().map(X509Ref::to_owned).collect();
        Ok(if is_valid { Ok(path) } else { Err(dead_end(context, &path)) })
    })
}

fn unix_seconds(time: UnixTime) -> libc::time_t {
    time.as_secs().try_into().unwrap_or(libc::time_t::MAX)
}

fn store(anchors: &[X509], now: UnixTime) -> Result<X509Store, ErrorStack> {
    let mut parameters = X509VerifyParam::new()?;
    parameters.set_time(unix_seconds(now));
    // An anchor need not be a root.
    parameters.set_flags(X509VerifyFlags::PARTIAL_CHAIN | X509VerifyFlags::POLICY_CHECK)?;

    // If a CA requires an explicit policy, any that the whole path has will do.
    let policy = Asn1Object::from_str(ANY_POLICY)?;
    // SAFETY: both objects are valid. On success, the parameters own the policy.
    if unsafe { X509_VERIFY_PARAM_add0_policy(parameters.as_ptr(), policy.as_ptr()) } != 1 {
        return Err(ErrorStack::get());
    }
    std::mem::forget(policy);

    let mut store = X509StoreBuilder::new()?;
    store.set_param(&parameters)?;
    for anchor in anchors {
        store.add_cert(anchor.clone())?;
    }
    // SAFETY: the store is valid, and the callbacks have the signatures that OpenSSL declares.
    unsafe {
        X509_STORE_set_verify_cb(store.as_ptr(), exempt_anchor);
        X509_STORE_set_check_issued(store.as_ptr(), may_have_issued);
    }
    Ok(store.build())
}

/// In RFC 5280 and in Java, an anchor is a name and a key. OpenSSL also checks the rest of its certificate, so these errors are
/// dismissed. The anchor's name constraints still apply, and so do the dates of a peer's certificate that is itself the anchor.
unsafe extern "C" fn exempt_anchor(is_valid: c_int, context: *mut ffi::X509_STORE_CTX) -> c_int {
    // SAFETY: OpenSSL passes the context that it is verifying.
    let context = unsafe { X509StoreContextRef::from_ptr(context) };
    let depth = context.error_depth() as usize;
    let is_anchor = context.chain().is_some_and(|path| path.len().checked_sub(1) == Some(depth));
    let is_exempt = match context.error().as_raw() {
        ffi::X509_V_ERR_CERT_HAS_EXPIRED | ffi::X509_V_ERR_CERT_NOT_YET_VALID => depth > 0,
        ffi::X509_V_ERR_UNHANDLED_CRITICAL_EXTENSION | ffi::X509_V_ERR_PATH_LENGTH_EXCEEDED => true,
        _ => false,
    };
    c_int::from(is_valid != 0 || (is_anchor && is_exempt))
}

/// Chooses the candidates for an issuer, whose signature OpenSSL verifies later. By default it would also compare the serial number in
/// an authority key identifier, and so overlook a CA that was renewed with the same key.
unsafe extern "C" fn may_have_issued(
    _context: *mut ffi::X509_STORE_CTX,
    certificate: *mut ffi::X509,
    issuer: *mut ffi::X509,
) -> c_int {
    // SAFETY: OpenSSL passes two certificates that outlive the call.
    let certificate = unsafe { X509Ref::from_ptr(certificate) };
    let issuer = unsafe { X509Ref::from_ptr(issuer) };
    if !is_same_name(certificate.issuer_name(), issuer.subject_name()) {
        return 0;
    }
    let fits = match certificate.authority_key_id().zip(issuer.subject_key_id()) {
        Some((wanted, actual)) if wanted.as_slice() == actual.as_slice() => true,
        None if !is_root(issuer) => true,
        // A renewed CA may have another identifier. And OpenSSL prefers the trust store, so a root would hide an intermediate CA
        // with its name.
        _ => issuer.public_key().is_ok_and(|key| is_signed_by(certificate, &key)),
    };
    c_int::from(fits)
}

fn dead_end(context: &X509StoreContextRef, path: &[X509]) -> DeadEnd {
    let depth = context.error_depth() as usize;
    let owner = path.get(depth).map(|certificate| common_name(certificate)).unwrap_or_default();
    let error = match context.error().as_raw() {
        ffi::X509_V_ERR_CERT_SIGNATURE_FAILURE => {
            return DeadEnd::at(path, depth + 1, CertificateError::UnknownIssuer);
        }
        ffi::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT
        | ffi::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY
        | ffi::X509_V_ERR_UNABLE_TO_VERIFY_LEAF_SIGNATURE
        | ffi::X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT
        | ffi::X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN => CertificateError::UnknownIssuer,
        ffi::X509_V_ERR_CERT_HAS_EXPIRED => CertificateError::Expired,
        ffi::X509_V_ERR_CERT_NOT_YET_VALID => CertificateError::NotValidYet,
        ffi::X509_V_ERR_INVALID_CA | ffi::X509_V_ERR_KEYUSAGE_NO_CERTSIGN => {
            Flaw::NoAuthority { owner }.into()
        }
        _ => Flaw::Other { owner, cause: context.error().error_string() }.into(),
    };
    DeadEnd::at(path, depth, error)
}
