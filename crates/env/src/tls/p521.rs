//! The key exchange on P-521, which `ring` lacks. In TLS 1.2, a server uses a certificate only if the client offers its curve.

use openssl::bn::BigNumContext;
use openssl::derive::Deriver;
use openssl::ec::{EcGroup, EcKey, EcPoint, PointConversionForm};
use openssl::error::ErrorStack;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use rustls::crypto::{ActiveKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::{Error, NamedGroup, PeerMisbehaved};

use super::signatures::library_error;

#[derive(Debug)]
pub(super) struct P521;

impl SupportedKxGroup for P521 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        Ok(Box::new(Exchange::new().map_err(library_error)?))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

struct Exchange {
    curve: EcGroup,
    key: PKey<Private>,
    point: Vec<u8>,
}

impl Exchange {
    fn new() -> Result<Exchange, ErrorStack> {
        let curve = EcGroup::from_curve_name(Nid::SECP521R1)?;
        let key = EcKey::generate(&curve)?;
        let mut scratch = BigNumContext::new()?;
        let point = key.public_key().to_bytes(&curve, PointConversionForm::UNCOMPRESSED, &mut scratch)?;
        Ok(Exchange { curve, key: PKey::from_ec_key(key)?, point })
    }

    /// OpenSSL checks that the peer's point is on the curve.
    fn derive(&self, peer_point: &[u8]) -> Result<Vec<u8>, ErrorStack> {
        let mut scratch = BigNumContext::new()?;
        let point = EcPoint::from_bytes(&self.curve, peer_point, &mut scratch)?;
        let peer = PKey::from_ec_key(EcKey::from_public_key(&self.curve, &point)?)?;
        let mut deriver = Deriver::new(&self.key)?;
        deriver.set_peer(&peer)?;
        deriver.derive_to_vec()
    }
}

impl ActiveKeyExchange for Exchange {
    fn complete(self: Box<Self>, peer_point: &[u8]) -> Result<SharedSecret, Error> {
        let secret = self.derive(peer_point).map_err(|_| PeerMisbehaved::InvalidKeyShare)?;
        Ok(secret.into())
    }

    fn pub_key(&self) -> &[u8] {
        &self.point
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}
