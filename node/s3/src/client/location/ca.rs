//! A parser for CA certificate files, in PEM or DER.

use rustls::pki_types::{CertificateDer, pem::PemObject as _};

/// Returns the certificates of a file in DER. The file holds either one in DER or any number in PEM. The error says
/// what it holds instead.
pub fn parse_certificates(file: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    // DER begins with a sequence of a length that takes two more bytes, PEM with anything readable.
    if file.starts_with(&[0x30, 0x82]) {
        return Ok(vec![file.to_vec()]);
    }
    let parsed: Result<Vec<CertificateDer<'_>>, _> = CertificateDer::pem_slice_iter(file).collect();
    match parsed {
        Ok(parsed) if parsed.is_empty() => {
            Err("it holds no certificate: expected -----BEGIN CERTIFICATE-----, or DER".into())
        }
        Ok(parsed) => Ok(parsed.into_iter().map(|certificate| certificate.to_vec()).collect()),
        Err(error) => Err(format!("its certificates cannot be read: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pem_and_der_are_read_and_nothing_else() {
        let make = || {
            let key = rcgen::KeyPair::generate().unwrap();
            let made = rcgen::CertificateParams::new(vec!["x".into()]).unwrap().self_signed(&key).unwrap();
            (made.der().to_vec(), made.pem(), key.serialize_pem())
        };
        let (der, pem, key) = make();
        let (other_der, other_pem, _) = make();
        assert_eq!(parse_certificates(&der).unwrap(), std::slice::from_ref(&der));
        assert_eq!(parse_certificates(format!("Words.\n{pem}{key}{other_pem}").as_bytes()).unwrap(), [der, other_der]);
        for nothing in ["", "words", &key, "-----BEGIN CERTIFICATE-----\n?\n-----END CERTIFICATE-----\n"] {
            parse_certificates(nothing.as_bytes()).unwrap_err();
        }
    }
}
