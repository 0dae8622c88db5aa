//! Compares the layouts of responses with the codec, and checks the bound on their memory.

use bytes::{BufMut, BytesMut};
use kafka_protocol::messages as m;
use kafka_protocol::protocol::Request;
use norn_protocol::client::decode_checked;
use norn_protocol::{ApiKey, layout, versions};

use crate::codec;

fn compare<R: Request>() -> ApiKey {
    let api = versions::range(ApiKey::try_from(R::KEY).unwrap()).unwrap();
    for (version, seed) in
        (api.codec_min..=api.max).flat_map(|version| (0..20).map(move |seed| (version, seed)))
    {
        let frame = codec::response(api.key, version, seed);
        assert_eq!(decode_checked::<R>(version, frame.clone()).err(), None, "{api:?} {version} seed {seed}");
        assert!(decode_checked::<R>(version, frame.slice(..frame.len() - 1)).is_err(), "{api:?} {version}");
    }
    api.key
}

#[test]
fn the_layouts_of_responses_are_the_codecs() {
    let compared = [
        compare::<m::FetchRequest>(),
        compare::<m::ListOffsetsRequest>(),
        compare::<m::MetadataRequest>(),
        compare::<m::OffsetFetchRequest>(),
        compare::<m::FindCoordinatorRequest>(),
        compare::<m::DescribeGroupsRequest>(),
        compare::<m::ListGroupsRequest>(),
        compare::<m::SaslHandshakeRequest>(),
        compare::<m::ApiVersionsRequest>(),
        compare::<m::OffsetForLeaderEpochRequest>(),
        compare::<m::DescribeAclsRequest>(),
        compare::<m::DescribeConfigsRequest>(),
        compare::<m::SaslAuthenticateRequest>(),
        compare::<m::DescribeClientQuotasRequest>(),
        compare::<m::DescribeUserScramCredentialsRequest>(),
        compare::<m::DescribeClusterRequest>(),
        compare::<m::ConsumerGroupDescribeRequest>(),
        compare::<m::DescribeShareGroupOffsetsRequest>(),
    ];
    let with_layout =
        versions::TABLE.iter().map(|api| api.key).filter(|key| layout::response(*key).is_some());
    assert_eq!(with_layout.into_iter().collect::<Vec<_>>(), compared);
}

#[test]
fn a_short_response_cannot_take_much_memory() {
    let groups = |count: usize| {
        let mut frame = BytesMut::zeroed(6);
        frame.put_i32(count as i32);
        frame.put_bytes(0, 4 * count);
        decode_checked::<m::ListGroupsRequest>(0, frame.freeze()).map(|(_, response)| response.groups.len())
    };
    assert_eq!(groups(1000), Ok(1000));
    let too_many = layout::RESPONSE_MEMORY_MAX / size_of::<m::list_groups_response::ListedGroup>() + 1;
    assert!(groups(too_many).unwrap_err().to_string().contains("too many elements"));
}
