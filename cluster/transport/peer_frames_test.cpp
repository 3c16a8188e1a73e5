// SPDX-License-Identifier: Apache-2.0
#include "cluster/transport/peer_frames.hpp"

#include <doctest/doctest.h>

#include <cstring>
#include <deque>
#include <iterator>

#include "cluster/log_entry.hpp"
#include "cluster/snapshot/snapshot_frames.hpp"
#include "journal/testing/batches.hpp"
#include "journal/testing/golden.hpp"
#include "runtime/upgrade/upgrade_group.hpp"

namespace lockstep::peer_frames_test {

using namespace lockstep::cluster;
using namespace lockstep::consensus;
using consensus::Index;

/// An in-memory log of a few batches.
struct History final : BatchSource {
  explicit History(const std::vector<std::uint32_t>& payloads) : maker(1) {
    for (const std::uint32_t bytes : payloads) batches.push_back(maker.make({bytes}));
  }
  Result<BatchView> batch(Index index, const Entry&) override {
    if (index > batches.size()) return fail(ErrorCode::incomplete, "batch is not available");
    return batches[index - 1].view();
  }
  /// Returns an AppendRequest with the entries from `previous + 1` to `last`.
  AppendRequest request(Index previous, Index last) {
    AppendRequest made{7, previous, previous == 0 ? Term{0} : Term{6}, 2, {}};
    for (Index index = previous + 1; index <= last; ++index)
      made.entries.push_back(entry_of(6, batches[index - 1].view()).value());
    return made;
  }

  BatchMaker maker;
  std::deque<OwnedBatch> batches;
};

struct alignas(16) Aligned {
  std::byte bytes[peer_body_alignment];
};

/// Consumes and decodes all frames in `output`.
std::vector<Result<PeerMessage>> read_all(std::string& output, std::deque<std::vector<Aligned>>& bodies) {
  std::vector<Result<PeerMessage>> messages;
  while (!output.empty()) {
    PeerFrameHeader header;
    REQUIRE(output.size() >= sizeof header);
    std::memcpy(&header, output.data(), sizeof header);
    REQUIRE(is_valid(header, 1 << 21));
    REQUIRE(output.size() >= sizeof header + header.length);
    auto& storage = bodies.emplace_back(header.length / sizeof(Aligned) + 1);
    std::memcpy(storage.data(), output.data() + sizeof header, header.length);
    const std::span<const std::byte> body = std::as_bytes(std::span(storage)).first(header.length);
    REQUIRE(is_valid(header, body));
    messages.push_back(read_message(3, header.kind, body));
    output.erase(0, sizeof header + header.length);
  }
  return messages;
}

TEST_CASE("Raft messages round-trip") {
  History history({100, 0, 5000});
  const consensus::Message messages[] = {{2, VoteRequest{5, 10, 4, true, false}},
                                         {2, VoteReply{5, true, false}},
                                         {2, AppendReply{5, 0, 12}},
                                         {2, AppendReply{5, 9, 7}},
                                         {2, ElectNow{5, 12, 4}},
                                         {2, history.request(0, 0)},
                                         {2, history.request(1, 3)}};
  for (const consensus::Message& message : messages) {
    std::string output;
    write_message(message, history, max_body_bytes(4096), output);
    std::deque<std::vector<Aligned>> bodies;
    const auto read = read_all(output, bodies);
    REQUIRE(read.size() == 1);
    REQUIRE_MESSAGE(read[0], read[0].error().message);
    CHECK(read[0]->message == consensus::Message{3, message.body});
  }
}

TEST_CASE("only a large last payload is left out of the output, and the bytes on the wire are the same") {
  History history({5000, 100, 6000});
  for (const Index last : {1U, 2U, 3U}) {
    std::string whole;
    write_message({2, history.request(0, last)}, history, max_body_bytes(4096), whole);
    std::string output;
    std::span<const std::byte> tail;
    write_message({2, history.request(0, last)}, history, max_body_bytes(4096), output, &tail);
    CHECK(tail.data() == (last == 2 ? nullptr : history.batches[last - 1].view().payload.data()));
    for (const std::byte each : tail) output.push_back(static_cast<char>(each));
    CHECK(output == whole);
  }
}

TEST_CASE("an append request carries its batches unchanged") {
  History history({100, 33, 5000});
  std::string output;
  write_message({2, history.request(0, 3)}, history, max_body_bytes(4096), output);
  std::deque<std::vector<Aligned>> bodies;
  const auto read = read_all(output, bodies);
  REQUIRE(read.size() == 1);
  REQUIRE(read[0]->batches.size() == 3);
  for (std::size_t i = 0; i < 3; ++i) {
    const BatchView sent = history.batches[i].view();
    const BatchView& got = read[0]->batches[i];
    CHECK(std::memcmp(got.header, sent.header, sizeof(BatchHeader)) == 0);
    CHECK(std::ranges::equal(got.payload, sent.payload));
    CHECK(batch_defect(got) == std::nullopt);
  }
}

TEST_CASE("a large append request is split into self-contained requests") {
  History history({900, 900, 900, 900, 900});
  std::string output;
  write_message({2, history.request(0, 5)}, history, sizeof(AppendRequestBody) + 2 * entry_bytes(1200), output);
  std::deque<std::vector<Aligned>> bodies;
  const auto read = read_all(output, bodies);
  REQUIRE(read.size() == 3);
  Index previous = 0;
  for (const auto& message : read) {
    REQUIRE(message);
    const auto& request = std::get<AppendRequest>(message->message.body);
    CHECK(request.previous_index == previous);
    CHECK(request.previous_term == (previous == 0 ? 0 : 6));
    previous += request.entries.size();
  }
  CHECK(previous == 5);
}

TEST_CASE("an append request stops before an unavailable or oversized batch") {
  History history({100, 100, 5000});
  AppendRequest request = history.request(0, 3);
  history.batches.pop_back();
  std::string output;
  write_message({2, request}, history, max_body_bytes(4096), output);
  std::deque<std::vector<Aligned>> bodies;
  auto read = read_all(output, bodies);
  REQUIRE(read.size() == 1);
  CHECK(std::get<AppendRequest>(read[0]->message.body).entries.size() == 2);

  History large({100, 5000});
  write_message({2, large.request(0, 2)}, large, sizeof(AppendRequestBody) + entry_bytes(1000), output);
  read = read_all(output, bodies);
  REQUIRE(read.size() == 1);
  CHECK(std::get<AppendRequest>(read[0]->message.body).entries.size() == 1);
}

TEST_CASE("frames match the golden file") {
  History history({5, 0});
  std::string frames;
  PeerHello hello;
  hello.cluster_id = {0x1111, 0x2222};
  hello.node = 3;
  hello.application = 0x4444;
  hello.schema_id = 0x5555;
  hello.genesis = {0x6666, 0x7777};
  hello.upgrades = 1;
  hello.batch_buffers = 16;
  hello.max_batch_bytes = 1 << 20;
  hello.is_log_only = 1;
  hello.frozen_batch = 0xAA;
  hello.hash_secret_id = 0xBB;
  hello.libm = {0xCC, 0xDD};
  hello.build = {{0x88, 0x99}};
  for (std::uint8_t i = 0; i < 32; ++i) hello.nonce[i] = i;
  write_frame(PeerFrameKind::hello, object_bytes(hello), frames);
  write_frame(PeerFrameKind::proof, object_bytes(PeerProof{{1, 2, 3}}), frames);
  for (const consensus::Message& message :
       {consensus::Message{2, VoteRequest{5, 10, 4, true, false}}, consensus::Message{2, VoteReply{5, true, false}},
        consensus::Message{2, history.request(0, 2)}, consensus::Message{2, AppendReply{5, 9, 7}},
        consensus::Message{2, ElectNow{5, 12, 4}}})
    write_message(message, history, max_body_bytes(4096), frames);
  write_frame(PeerFrameKind::address, std::as_bytes(std::span(std::string_view("db1:7100"))), frames);
  write_frame(PeerFrameKind::clock, object_bytes(ClockBody{1, 2, 3}), frames);
  write_frame(PeerFrameKind::term_question, object_bytes(TermBody{5, 8}), frames);
  write_frame(PeerFrameKind::term_reply, object_bytes(TermBody{5, 8}), frames);
  const Skip skip{{812, 5, 1}, {6, 7}, 815, 8, 9, 10, {11, 12, 13}, 14, {15}, 17, SkipScope::requests, 1, 1};
  write_frame(PeerFrameKind::skip, skip.bytes(), frames);
  write_frame(PeerFrameKind::crash_report,
              object_bytes(CrashReport{815, 811, 810, 812, {8, 809}, 12, {{812, 5, 1}}, 1, 1, 1, 1, {}, 814}), frames);
  for (const PeerFrameKind kind : {PeerFrameKind::served, PeerFrameKind::fenced})
    write_frame(kind, object_bytes(body_of(Checkpoint{64, 190, 17, {1, 2}, {3, 4}, {5, 6}})), frames);
  write_frame(PeerFrameKind::upgrade,
              lockstep::encode(UpgradeMessage{{1, UpgradeStep::migrate, 0, /*widens_access=*/0, 7, 812, 2, 5000}}),
              frames);
  write_frame(PeerFrameKind::hash_secret, object_bytes(test_hash_secret), frames);
  const EpochReport epoch{{58, 170, 66}, {70, 200, 75}, 1, ProposalOutcome::open, *OperatorName::parse("alice")};
  write_frame(PeerFrameKind::epoch, object_bytes(epoch), frames);
  const auto bytes = std::as_bytes(std::span(frames));
  CHECK(dump(bytes) == golden("cluster/golden/peer_frames.txt", bytes));
}

TEST_CASE("a progress frame matches its golden file") {
  std::string frame;
  write_frame(PeerFrameKind::progress, object_bytes(ProgressBody{5, 2, ProgressBody::can_lead, 0, 3, 4, {0, 7, 8}}),
              frame);
  const auto bytes = std::as_bytes(std::span(frame));
  CHECK(dump(bytes) == golden("cluster/golden/progress_frame.txt", bytes));
}

TEST_CASE("the checksum or a digest detects a change in any body byte") {
  History history({40});
  std::string output;
  write_message({2, history.request(0, 1)}, history, max_body_bytes(4096), output);
  PeerFrameHeader header;
  std::memcpy(&header, output.data(), sizeof header);
  for (std::size_t at = 0; at < header.length; ++at) {
    std::string changed = output.substr(sizeof header);
    changed[at] = static_cast<char>(changed[at] ^ 1);
    const auto body = std::as_bytes(std::span(changed));
    CHECK_FALSE((is_valid(header, body) && read_message(1, header.kind, body)));
  }
}

TEST_CASE("a malformed body is rejected") {
  History history({40, 40});
  std::string output;
  write_message({2, history.request(0, 2)}, history, max_body_bytes(4096), output);
  PeerFrameHeader header;
  std::memcpy(&header, output.data(), sizeof header);
  std::vector<Aligned> storage(header.length / sizeof(Aligned));
  const std::span<std::byte> body = std::as_writable_bytes(std::span(storage));
  const auto fresh = [&] { std::memcpy(body.data(), output.data() + sizeof header, header.length); };
  const auto is_rejected = [&](std::span<const std::byte> changed) {
    const auto read = read_message(3, PeerFrameKind::append_request, changed);
    return !read && read.error().code == ErrorCode::corrupt;
  };
  fresh();
  REQUIRE(read_message(3, PeerFrameKind::append_request, body));
  for (std::size_t length = 0; length < body.size(); ++length) CHECK(is_rejected(body.first(length)));
  auto& entry = *reinterpret_cast<EntryHead*>(body.data() + sizeof(AppendRequestBody));
  const auto with = [&](auto change) {
    fresh();
    change();
    return is_rejected(body);
  };
  CHECK(with([&] { reinterpret_cast<AppendRequestBody*>(body.data())->entries = 3; }));
  CHECK(with([&] { reinterpret_cast<AppendRequestBody*>(body.data())->zero = 1; }));
  CHECK(with([&] { entry.batch.payload_bytes = UINT32_MAX; }));
  CHECK(with([&] { ++entry.batch.index; }));
  CHECK(with([&] { ++entry.batch.payload_digest.low; }));
  CHECK(with([&] { ++entry.batch.last_time_ns; }));
  CHECK(with([&] { entry.zero = 1; }));
  CHECK(with([&] { entry.batch.zero[3] = 1; }));
  CHECK_FALSE(read_message(3, PeerFrameKind::hello, body));
  const VoteReplyBody vote{.term = 1, .granted = 2};
  CHECK_FALSE(read_message(3, PeerFrameKind::vote_reply, object_bytes(vote)));
}

TEST_CASE("a client address frame has two or three visible addresses and a bounded size") {
  const auto read = [](const std::string& text) { return read_client_addresses(2, std::as_bytes(std::span(text))); };
  CHECK(read("db2:7070 http://db2").value().http == "http://db2");
  CHECK(read("db2:7070 http://db2 db2:9001").value().http == "http://db2");
  CHECK(read("db2:7070  db2:9001").value().admin == "db2:9001");
  CHECK_FALSE(read("db2:7070 http://db2 db2:9001 db2:9002"));
  const MemberAddresses forwarding{.native = "db2:7070", .forwarding_key = HashSecret{1, UINT64_MAX}};
  CHECK(read(client_addresses_text(forwarding, true)).value().forwarding_key == forwarding.forwarding_key);
  CHECK(client_addresses_text(forwarding, false) == "db2:7070 ");
  CHECK_FALSE(read("db2:7070"));
  CHECK_FALSE(read("db2:7070 http://db2 more"));
  CHECK_FALSE(read("db2:7070 http://db2\r\nSet-Cookie:a"));  // The address becomes a Location header.
  CHECK_FALSE(read("db2:7070 " + std::string(1024, 'a')));
}

TEST_CASE("a snapshot frame must have the length that its header implies") {
  const auto body = [](std::uint32_t length, std::size_t data_bytes) {
    SnapshotPiece piece;
    piece.index = 1;
    piece.length = length;
    std::vector<std::byte> bytes(sizeof piece + data_bytes);
    std::memcpy(bytes.data(), &piece, sizeof piece);
    return bytes;
  };
  CHECK(read_snapshot_fetch(body(4096, 0)));
  CHECK_FALSE(read_snapshot_fetch(body(0, 0)));
  CHECK_FALSE(read_snapshot_fetch(body(4096, 4096)));
  CHECK(read_snapshot_piece(body(4096, 4096)));
  CHECK_FALSE(read_snapshot_piece(body(4096, 4095)));
  CHECK_FALSE(read_snapshot_piece(body(4096, 4097)));
}

TEST_CASE("an upgrade message of an unknown version or step is rejected") {
  const auto read = [](std::uint32_t version, std::uint32_t step) {
    const UpgradeMessageHeader header{.version = version, .step = static_cast<UpgradeStep>(step)};
    return decode_upgrade_message(lockstep::encode(UpgradeMessage{header}));
  };
  CHECK(read(1, 1));
  CHECK(read(1, 8));
  CHECK_FALSE(read(2, 1));
  CHECK_FALSE(read(1, 0));
  CHECK_FALSE(read(1, 11));
}

TEST_CASE("the entry kind is derived from the batch's records") {
  const Membership members{{1, "10.0.0.1:7100", MemberRole::voter}, {2, "10.0.0.2:7100", MemberRole::learner}};
  const auto batch_of = [](std::vector<std::pair<RecordKind, std::vector<std::byte>>> records) {
    std::vector<Aligned> payload;
    std::size_t used = 0;
    std::uint64_t seq = 0;
    for (const auto& [kind, content] : records) {
      RecordHeader header{.length = static_cast<std::uint32_t>(content.size()), .kind = kind, .seq = ++seq};
      payload.resize((used + record_bytes(content.size())) / sizeof(Aligned));
      std::byte* const at = std::as_writable_bytes(std::span(payload)).data() + used;
      std::memcpy(at, &header, sizeof header);
      if (!content.empty()) std::memcpy(at + sizeof header, content.data(), content.size());
      used += record_bytes(content.size());
    }
    return payload;
  };
  const auto entry = [](const std::vector<Aligned>& payload, std::uint32_t records) {
    const BatchHeader header = seal_batch({}, {.payload = std::as_bytes(std::span(payload)), .record_count = records});
    return entry_of(4, {&header, std::as_bytes(std::span(payload))});
  };
  CHECK(entry(batch_of({}), 0)->kind == EntryKind::batch);
  CHECK(entry(batch_of({{RecordKind::message, {}}}), 1)->kind == EntryKind::batch);
  CHECK(entry(batch_of({{RecordKind::genesis, {}}}), 1)->kind == EntryKind::batch);
  CHECK(entry(batch_of({{RecordKind::no_op, {}}}), 1).value() == no_op_entry(4));
  CHECK(entry(batch_of({{RecordKind::no_op, {}}, {RecordKind::no_op, {}}}), 2)->kind == EntryKind::batch);
  CHECK(entry(batch_of({{RecordKind::membership, encode(members)}}), 1).value() == membership_entry(4, members));
  CHECK(entry(batch_of({{RecordKind::genesis, {}}, {RecordKind::membership, encode(members)}}), 2).value() ==
        membership_entry(4, members));
  CHECK(entry(batch_of({{RecordKind::membership, {}}}), 1).error().code == ErrorCode::corrupt);
  CHECK(entry(batch_of({{RecordKind::membership, encode(Membership{})}}), 1).error().code == ErrorCode::corrupt);
}

}  // namespace lockstep::peer_frames_test
