//! Reads the validity of a storage's TLS certificate.
//!
//! The HTTP client does not reveal certificates, so this makes a handshake of its own. It sends no request.

use std::ops::Range;

use ::env::store::StoreError;
use hyper::http::uri::Authority;
use node_host::notify::CertificateTrust;
use protocol::time::UnixMillis;

use crate::client::location::BucketLocation;

/// The DER tags of a certificate's optional version, and of the two forms of a time (RFC 5280, section 4.1).
const VERSION_TAG: u8 = 0xa0;
const UTC_TIME_TAG: u8 = 0x17;
const GENERALIZED_TIME_TAG: u8 = 0x18;
/// The fields between the version and the validity: the serial number, the signature algorithm and the issuer.
const FIELDS_BEFORE_VALIDITY: usize = 3;

/// The validity of the certificate that the server presents. None without TLS. The caller sets the timeout.
pub async fn fetch(location: &BucketLocation) -> Result<Option<Range<UnixMillis>>, StoreError> {
    if !location.uses_tls {
        return Ok(None);
    }
    let unclear = |reason: String| StoreError::unclear("its TLS certificate", reason);
    let authority = location.host.parse::<Authority>().map_err(|error| unclear(error.to_string()))?;
    let trust = CertificateTrust::new(location.ca_certificates.clone());
    let stream = trust.connect(&authority).await.map_err(|error| unclear(error.to_string()))?;
    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let period = certificate.and_then(|certificate| parse_validity(certificate));
    period.map(Some).ok_or_else(|| unclear("its dates cannot be read".into()))
}

/// The validity of an X.509 certificate in DER.
fn parse_validity(mut der: &[u8]) -> Option<Range<UnixMillis>> {
    let (_, mut certificate) = take_element(&mut der)?;
    let (_, mut fields) = take_element(&mut certificate)?;
    let has_version = fields.first() == Some(&VERSION_TAG);
    for _ in 0..FIELDS_BEFORE_VALIDITY + usize::from(has_version) {
        take_element(&mut fields)?;
    }
    let (_, mut times) = take_element(&mut fields)?;
    let start = take_time(&mut times)?;
    let end = take_time(&mut times)?;
    Some(start..end)
}

/// Removes the first element from `der`, and returns its tag and its contents.
fn take_element<'a>(der: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let tag = *der.split_off_first()?;
    let len = match *der.split_off_first()? {
        short @ 0..=0x7f => usize::from(short),
        long @ 0x81..=0x83 => {
            let digits = der.split_off(..usize::from(long - 0x80))?;
            digits.iter().fold(0, |len, digit| len << 8 | usize::from(*digit))
        }
        _ => return None,
    };
    Some((tag, der.split_off(..len)?))
}

/// Removes the first element from `der`, and parses it as a time. A year of two digits lies between 1950 and 2049.
fn take_time(der: &mut &[u8]) -> Option<UnixMillis> {
    let (tag, text) = take_element(der)?;
    let text = str::from_utf8(text).ok()?;
    let century = match tag {
        UTC_TIME_TAG if text < "50" => "20",
        UTC_TIME_TAG => "19",
        GENERALIZED_TIME_TAG => "",
        _ => return None,
    };
    let time = jiff::civil::DateTime::strptime("%Y%m%d%H%M%SZ", format!("{century}{text}")).ok()?;
    // The last day of 9999, which means "never", is beyond the range of a `jiff::Timestamp`.
    let since_epoch = time.duration_since(jiff::civil::date(1970, 1, 1).at(0, 0, 0, 0));
    Some(UnixMillis(u64::try_from(since_epoch.as_millis()).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn both_forms_of_a_time_are_read_and_a_truncated_certificate_is_not() {
        let cases = [((1999, 2049), 946_598_400..2_524_521_600), ((1960, 9999), 0..253_402_214_400)];
        for ((first_year, last_year), secs) in cases {
            let mut params = CertificateParams::new(["s3.example.org".to_owned()]).unwrap();
            params.not_before = date_time_ymd(first_year, 12, 31);
            params.not_after = date_time_ymd(last_year, 12, 31);
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            let der: &[u8] = certificate.der();
            assert_eq!(parse_validity(der), Some(UnixMillis(secs.start * 1000)..UnixMillis(secs.end * 1000)));
            assert!((0..der.len()).all(|len| parse_validity(&der[..len]).is_none()));
        }
    }
}
