//! Reads coded objects by docs/reference/FORMATS.md alone, with no code of fusefs.

use base64::prelude::{BASE64_STANDARD, Engine};
use crc32c::crc32c;
use ring::{aead, hkdf};
use zstd::zstd_safe::{find_frame_compressed_size, get_frame_content_size};

fn derive(key: [u8; 32], label: &str, input: &[u8]) -> [u8; 32] {
    let info: [&[u8]; 3] = [&[u8::try_from(label.len()).unwrap()], label.as_bytes(), input];
    let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, b"fusefs").extract(&key);
    let mut derived = [0; 32];
    secret.expand(&info, hkdf::HKDF_SHA256).unwrap().fill(&mut derived).unwrap();
    derived
}

fn fingerprint(key: [u8; 32]) -> [u8; 8] {
    derive(key, "fingerprint", &[])[..8].try_into().unwrap()
}

fn integer(bytes: &[u8]) -> usize {
    bytes.iter().rfold(0, |high, &byte| high * 256 + usize::from(byte))
}

fn strip_crc<'a>(before: &[u8], bytes: &'a [u8]) -> &'a [u8] {
    let (body, crc) = bytes.split_last_chunk::<4>().unwrap();
    assert_eq!(crc32c(&[before, body].concat()), u32::from_le_bytes(*crc), "CRC");
    body
}

fn decrypt(key: [u8; 32], associated: &[u8], sealed: &[u8]) -> Vec<u8> {
    let (tagged, nonce) = sealed.split_last_chunk::<12>().unwrap();
    let nonce = aead::Nonce::assume_unique_for_key(*nonce);
    let key = aead::LessSafeKey::new(aead::UnboundKey::new(&aead::AES_256_GCM, &key).unwrap());
    key.open_in_place(nonce, aead::Aad::from(associated), &mut tagged.to_vec()).expect("seal").to_vec()
}

fn block(key: Option<[u8; 32]>, label: &str, name: &str, number: u32, may_compress: bool, stored: &[u8]) -> Vec<u8> {
    let mut payload = match key {
        Some(key) => decrypt(derive(key, label, name.as_bytes()), &number.to_le_bytes(), stored),
        None => strip_crc(&[label.as_bytes(), name.as_bytes(), &number.to_le_bytes()].concat(), stored).to_vec(),
    };
    let last = payload.pop().unwrap();
    if last == 255 {
        return payload;
    }
    assert!(may_compress, "{label} {number} of {name} is compressed");
    let (frame, zeros) = payload.split_at(find_frame_compressed_size(&payload).unwrap());
    assert_eq!(zeros, vec![0_u8; usize::from(last)], "block padding");
    let size = usize::try_from(get_frame_content_size(frame).unwrap().expect("content size")).unwrap();
    assert!(label != "metadata" || (size <= (4 << 20) && payload.len() % 251 == size % 251), "envelope length");
    zstd::bulk::decompress(frame, size).unwrap()
}

pub fn store_key(key_file_text: &str, keyring: &[u8]) -> [u8; 32] {
    let master: [u8; 32] = BASE64_STANDARD.decode(key_file_text.trim()).unwrap().try_into().unwrap();
    let (head, sealed) = strip_crc(&[], keyring).split_at(26);
    assert!(head.starts_with(b"FFKR\x01") && matches!(head[5], 2 | 3), "magic, version and flags");
    assert_eq!(head[14..22], fingerprint(master), "master key's fingerprint");
    let key: [u8; 32] = decrypt(derive(master, "keyring", &[]), head, sealed).try_into().unwrap();
    assert_eq!(head[6..14], fingerprint(key), "store key's fingerprint");
    key
}

fn volume_store_and_name(path: &str) -> (u64, u64, &str) {
    let (volume, rest) = path.strip_prefix("fusefs-volume-").map_or(("0", path), |rest| rest.split_once('/').unwrap());
    let (store, name) = rest.split_once('/').unwrap();
    (volume.parse().unwrap(), store.parse().unwrap(), name)
}

pub fn data_key(store_key: [u8; 32], path: &str) -> [u8; 32] {
    let (volume, store, _) = volume_store_and_name(path);
    derive(store_key, "data", &[volume.to_le_bytes(), store.to_le_bytes()].concat())
}

pub fn file_data(store_key: Option<[u8; 32]>, is_compressed: bool, path: &str, stored: &[u8]) -> Vec<u8> {
    let (key, name) = (store_key.map(|key| data_key(key, path)), volume_store_and_name(path).2);
    let overhead = 1 + if key.is_some() { 28 } else { 4 };
    let header_length = 64 + overhead + if is_compressed { 256 } else { 0 };
    let (first, mut rest) = stored.strip_prefix(b"FUSEFSO2").expect("magic").split_at(header_length);
    let first = block(key, "header", name, 0, false, first);
    let (header, mut lengths) = (strip_crc(&[], &first[..64]), first[64..].chunks(4).map(integer));
    assert!(header.starts_with(b"FUSEFSO1\x01\0\0\0"), "magic, version, codec and key");
    assert_eq!(integer(&header[56..]), 65536, "size of a full frame");
    let (total, mut data) = (integer(&header[48..56]), Vec::new());
    for index in 0..u32::try_from(total.div_ceil(65536)).unwrap() {
        let size = (total - data.len()).min(65536);
        let length = if is_compressed { lengths.next().unwrap() } else { 8 + size + overhead };
        let frame = block(key, "frame", name, index, is_compressed, &rest[..length]);
        let crc = crc32c(&[&header[12..40], &index.to_le_bytes(), &frame[4..]].concat());
        assert_eq!(frame[..4], crc.to_le_bytes(), "CRC of frame {index}");
        assert_eq!((integer(&frame[4..8]), frame.len()), (size, 8 + size), "length of frame {index}");
        data.extend_from_slice(&frame[8..]);
        rest = &rest[length..];
    }
    assert!(lengths.all(|length| length == 0), "lengths beyond the last frame");
    let end = stored.len() - rest.len();
    let zeros = if is_compressed { end.next_multiple_of(251) - end } else { 0 };
    assert_eq!(rest, vec![0_u8; zeros], "object padding");
    data
}

pub fn metadata(store_key: Option<[u8; 32]>, path: &str, stored: &[u8]) -> Vec<u8> {
    let body = strip_crc(&[], stored).strip_prefix(b"FFCT\x80").expect("magic and version");
    assert_eq!(body[..8], store_key.map_or([0; 8], fingerprint), "store key's fingerprint");
    let name = &path[path.find("fusefs-meta/").unwrap()..];
    block(store_key, "metadata", name, 0, name.starts_with("fusefs-meta/images/"), &body[8..])
}
