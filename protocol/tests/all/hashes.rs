//! Pins the hash functions whose results are stored or exchanged, so that no update of a dependency changes them.

use drachma_protocol::ids::AccountId;
use drachma_protocol::message::changes::full_ownership_checksum;
use drachma_protocol::placement::layout::{AccountRange, Layout};
use drachma_protocol::wire::checksum;
use xxhash_rust::xxh3::{Xxh3, xxh3_64, xxh3_64_with_seed, xxh3_128, xxh3_128_with_seed};

/// A length for each of XXH3's algorithms, a seed, and the hashes that the reference implementation computes.
const XXH3: [(usize, u64, u64, u128); 16] = [
    (0, 0, 0x2d06_8005_38d3_94c2, 0x99aa_06d3_0147_98d8_6001_c324_468d_497f),
    (0, 7, 0x913a_e087_3e9b_7eb8, 0x76a3_0bdf_56cd_fa2c_cb4a_a04f_e72c_771f),
    (2, 0, 0xd664_5fc3_051a_9457, 0x6a4a_5274_c1b0_d3ad_d664_5fc3_051a_9457),
    (2, 7, 0xf950_b550_487f_3e03, 0xc07b_2369_8018_c3f1_f950_b550_487f_3e03),
    (8, 0, 0x3a1c_2d7c_85af_88f8, 0xe1e4_432a_6221_7fe4_cfd5_0c61_c8bb_98c1),
    (8, 7, 0xdb86_d781_f5b8_bd4a, 0xef41_0570_eefa_548c_20ae_4863_fcd1_e45e),
    (16, 0, 0x8355_e3a6_f617_70db, 0x7295_0631_8276_07e2_8428_12cc_870d_cae2),
    (16, 7, 0xee0b_9003_ece2_cff1, 0xdcc5_9ef2_9d2a_d371_d5a8_d200_0d3c_bb72),
    (32, 0, 0x3523_581f_e96e_4c05, 0x25e7_c9b3_424c_eed2_457d_9566_b6fc_d697),
    (32, 7, 0x5fc8_b1d5_56bf_772e, 0x9697_a39e_d2c8_f3c3_cd12_b7ad_ff41_ced1),
    (100, 0, 0x004e_4f92_1a64_bd1c, 0xda95_ef16_fd95_66f3_29b2_0ba5_f03e_c01e),
    (100, 7, 0xf99b_7990_5a88_dc51, 0x31f8_a199_a6fb_b025_08fc_d741_a20b_e5c5),
    (200, 0, 0xf42a_8864_feaf_0703, 0xcb03_9531_0643_ba0e_dd97_e9af_3609_d9f5),
    (200, 7, 0x68de_cbfb_306e_bdf2, 0x9564_727b_497b_97f3_1490_3e5d_380d_7e85),
    (3000, 0, 0x1b84_6747_012c_24aa, 0xd324_b9e7_2fa9_fb27_1b84_6747_012c_24aa),
    (3000, 7, 0xa2d0_ad26_c403_9f99, 0xa287_21cc_2c8e_46f8_a2d0_ad26_c403_9f99),
];

#[test]
fn xxh3_never_changes() {
    for (length, seed, short, long) in XXH3 {
        let bytes: Vec<u8> = (0..251).cycle().take(length).collect();
        assert_eq!((xxh3_64_with_seed(&bytes, seed), xxh3_128_with_seed(&bytes, seed)), (short, long), "{length}");
        let mut stream = Xxh3::with_seed(seed);
        for piece in bytes.chunks(70) {
            stream.update(piece);
        }
        assert_eq!((stream.digest(), stream.digest128()), (short, long), "{length}");
        if seed == 0 {
            assert_eq!((xxh3_64(&bytes), xxh3_128(&bytes)), (short, long), "{length}");
        }
    }
}

#[test]
fn the_checksums_of_files_and_of_ownership_never_change() {
    assert_eq!(checksum(b"123456789"), 0xe306_9283);
    let range = |id| AccountRange { first: AccountId(id), last: AccountId(id) };
    assert_eq!(full_ownership_checksum(&Layout::Range(vec![range(1), range(2)])), 0x0989_82d1_2442_e95c);
}
