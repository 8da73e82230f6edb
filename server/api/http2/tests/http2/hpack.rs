//! HPACK. Sections and examples are those of RFC 7541.

use bytes::BytesMut;
use http2::Field;
use http2::hpack::{Decoder, Encoder, Error};

use crate::peer::decode;

const REQUESTS: [&str; 3] = [
    ":method: GET\n:scheme: http\n:path: /\n:authority: www.example.com",
    ":method: GET\n:scheme: http\n:path: /\n:authority: www.example.com\ncache-control: no-cache",
    ":method: GET\n:scheme: https\n:path: /index.html\n:authority: www.example.com\n\
     custom-key: custom-value",
];

const RESPONSES: [&str; 3] = [
    ":status: 302\ncache-control: private\ndate: Mon, 21 Oct 2013 20:13:21 GMT\n\
     location: https://www.example.com",
    ":status: 307\ncache-control: private\ndate: Mon, 21 Oct 2013 20:13:21 GMT\n\
     location: https://www.example.com",
    ":status: 200\ncache-control: private\ndate: Mon, 21 Oct 2013 20:13:22 GMT\n\
     location: https://www.example.com\ncontent-encoding: gzip\n\
     set-cookie: foo=ASDJKHQKBZXOQWEOPIUAXQWEOIU; max-age=3600; version=1",
];

fn hex(text: &str) -> Vec<u8> {
    data_encoding::HEXLOWER.decode(text.replace(' ', "").as_bytes()).unwrap()
}

fn decode_hex(block: &str) -> Result<String, Error> {
    decode(&mut Decoder::default(), &hex(block))
}

fn encode(encoder: &mut Encoder, fields: &[Field<'_>]) -> Vec<u8> {
    let mut block = BytesMut::new();
    encoder.encode(fields, &mut block);
    block.into()
}

/// Asserts that the blocks decode to the lists, and that the lists encode to the blocks.
fn assert_golden(mut encoder: Encoder, blocks: [&str; 3], lists: [&str; 3]) {
    let mut decoder = Decoder::default();
    for (block, list) in blocks.into_iter().zip(lists) {
        assert_eq!(decode(&mut decoder, &hex(block)).unwrap(), list);
        let pairs = list.lines().map(|line| line.split_once(": ").unwrap());
        let fields: Vec<_> =
            pairs.map(|it| Field::indexed(it.0.as_bytes(), it.1.as_bytes())).collect();
        assert_eq!(encode(&mut encoder, &fields), hex(block));
    }
}

/// Sections 6.1 and 6.2, and appendix C.2.
#[test]
fn only_a_literal_with_incremental_indexing_enters_the_table() {
    for (block, field, is_inserted) in [
        (
            "400a 637573746f6d2d6b6579 0d 637573746f6d2d686561646572",
            "custom-key: custom-header",
            true,
        ),
        ("040c 2f73616d706c652f70617468", ":path: /sample/path", false),
        ("1008 70617373776f7264 06 736563726574", "password: secret", false),
        ("82", ":method: GET", false),
    ] {
        let mut decoder = Decoder::default();
        assert_eq!(decode(&mut decoder, &hex(block)).unwrap(), field);
        let expected = if is_inserted { Ok(field.to_owned()) } else { Err(Error::Index(62)) };
        assert_eq!(decode(&mut decoder, &[0xbe]), expected);
    }
}

/// Appendix C.3.
#[test]
fn requests_without_huffman_code_decode() {
    let blocks = [
        "8286 8441 0f77 7777 2e65 7861 6d70 6c65 2e63 6f6d",
        "8286 84be 5808 6e6f 2d63 6163 6865",
        "8287 85bf 400a 6375 7374 6f6d 2d6b 6579 0c63 7573 746f 6d2d 7661 6c75 65",
    ];
    let mut decoder = Decoder::default();
    assert_eq!(blocks.map(|block| decode(&mut decoder, &hex(block)).unwrap()), REQUESTS);
}

/// Appendix C.4.
#[test]
fn requests_have_their_golden_bytes() {
    let blocks = [
        "8286 8441 8cf1 e3c2 e5f2 3a6b a0ab 90f4 ff",
        "8286 84be 5886 a8eb 1064 9cbf",
        "8287 85bf 4088 25a8 49e9 5ba9 7d7f 8925 a849 e95b b8e8 b4bf",
    ];
    assert_golden(Encoder::default(), blocks, REQUESTS);
}

/// Appendix C.6, after an update to its table size of 256 bytes.
#[test]
fn responses_with_evictions_have_their_golden_bytes() {
    let blocks = [
        "3fe101 4882 6402 5885 aec3 771a 4b61 96d0 7abe 9410 54d4 44a8 2005 9504 0b81 66e0 82a6 \
         2d1b ff6e 919d 29ad 1718 63c7 8f0b 97c8 e9ae 82ae 43d3",
        "4883 640e ffc1 c0bf",
        "88c1 6196 d07a be94 1054 d444 a820 0595 040b 8166 e084 a62d 1bff c05a 839b d9ab 77ad 94e7 \
         821d d7f2 e6c7 b335 dfdf cd5b 3960 d5af 2708 7f36 72c1 ab27 0fb5 291f 9587 3160 65c0 03ed \
         4ee5 b106 3d50 07",
    ];
    let mut encoder = Encoder::default();
    encoder.set_table_bytes_max(256);
    assert_golden(encoder, blocks, RESPONSES);
}

/// Sections 2.3.3 and 6.1, and appendix A.
#[test]
fn index_must_be_in_a_table() {
    assert_eq!(decode_hex("81 bd").unwrap(), ":authority: \nwww-authenticate: ");
    assert_eq!(decode_hex("80"), Err(Error::Index(0)));
    for block in ["be", "7e 00", "0f2f 00"] {
        assert_eq!(decode_hex(block), Err(Error::Index(62)));
    }
}

/// Section 2.3.2.
#[test]
fn table_may_hold_duplicates() {
    assert_eq!(decode_hex("4001610162 4001610162 be bf").unwrap(), ["a: b"; 4].join("\n"));
}

/// Sections 4.1 and 4.4. Each entry takes 34 bytes.
#[test]
fn insertion_evicts_the_oldest_entries() {
    let entries = "4001610131 4001610132";
    assert!(decode_hex(&format!("3f25 {entries} bf")).unwrap().ends_with("a: 2\na: 1"));
    assert_eq!(decode_hex(&format!("3f24 {entries} be bf")), Err(Error::Index(63)));
}

/// Section 4.4.
#[test]
fn entry_may_take_its_name_from_the_entry_that_it_evicts() {
    assert_eq!(decode_hex("3f03 4001610131 7e0132 be").unwrap(), "a: 1\na: 2\na: 2");
}

/// Section 4.4.
#[test]
fn entry_larger_than_the_table_empties_it() {
    let mut decoder = Decoder::default();
    assert_eq!(decode(&mut decoder, &hex("3f03 4001610131 7e023232")).unwrap(), "a: 1\na: 22");
    assert_eq!(decode(&mut decoder, &[0xbe]), Err(Error::Index(62)));
}

/// Sections 4.2 and 4.3.
#[test]
fn smallest_of_several_size_updates_evicts() {
    let mut decoder = Decoder::default();
    decode(&mut decoder, &hex("4001610131 4001610132")).unwrap();
    assert_eq!(decode(&mut decoder, &hex("3f03 3fe11f be")).unwrap(), "a: 2");
    assert_eq!(decode(&mut decoder, &[0xbf]), Err(Error::Index(63)));
}

/// Sections 4.2 and 6.3.
#[test]
fn size_update_must_come_first_and_respect_the_limit() {
    assert_eq!(decode_hex("82 20"), Err(Error::LateTableSize));
    assert_eq!(decode_hex("3fe21f"), Err(Error::TableSize(4097)));
}

/// Sections 5.1 and 7.4, and appendix C.1.
#[test]
fn integers_have_at_most_32_bits() {
    let mut encoder = Encoder::default();
    for (size, block) in [(10, "2a"), (30, "3e"), (31, "3f00"), (159, "3f8001"), (1337, "3f9a0a")] {
        encoder.set_table_bytes_max(size);
        assert_eq!(encode(&mut encoder, &[]), hex(block));
    }
    assert_eq!(decode_hex("ff 80ffffff0f"), Err(Error::Index(u32::MAX as usize)));
    assert_eq!(decode_hex("ff 81ffffff0f"), Err(Error::Integer));
    assert_eq!(decode_hex("ff 808080808000"), Err(Error::Integer));
}

/// Sections 5.1 and 5.2.
#[test]
fn block_must_not_end_inside_a_field() {
    for block in ["ff", "ff80", "40", "4001", "400161", "40016102 62", "00 7f80ffffff0f"] {
        assert_eq!(decode_hex(block), Err(Error::Truncated), "{block}");
    }
}

/// Section 5.2. The code of `a` is 00011, and that of `&` has 8 bits.
#[test]
fn huffman_padding_must_be_at_most_seven_one_bits() {
    assert_eq!(decode_hex("01 81 1f").unwrap(), ":authority: a");
    assert_eq!(decode_hex("01 84 18c631ff").unwrap(), ":authority: aaaaa");
    for text in ["81 1e", "81 18", "82 f8ff", "82 1fff"] {
        assert_eq!(decode_hex(&format!("01 {text}")), Err(Error::Huffman), "{text}");
    }
}

/// Section 5.2.
#[test]
fn huffman_string_must_not_contain_the_end_symbol() {
    assert_eq!(decode_hex("01 85 fffffffc7f"), Err(Error::Huffman));
}

/// Appendix B.
#[test]
fn every_byte_survives_the_huffman_code_at_every_bit_offset() {
    for byte in 0..=u8::MAX {
        for offset in 0..8 {
            let value = [&[b'a'; 8][..offset], &[byte, byte], &[b'a'; 20]].concat();
            let block = encode(&mut Encoder::default(), &[Field::literal(b":path", &value)]);
            assert!(block[1] >= 0x80, "the value has the Huffman code");
            let mut decoded = Vec::new();
            Decoder::default().decode(&block, |_, value| decoded = value.to_vec()).unwrap();
            assert_eq!(decoded, value);
        }
    }
}

/// Section 7.1.3.
#[test]
fn literal_field_is_never_compared_with_the_table() {
    let mut encoder = Encoder::default();
    encode(&mut encoder, &[Field::indexed(b"token", b"secret")]);
    let mut guess = |value| encode(&mut encoder, &[Field::literal(b"token", value)]).len();
    assert_eq!([guess(b"secret"), guess(b"secret")], [guess(b"terces"); 2]);
}
