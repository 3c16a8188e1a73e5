// SPDX-License-Identifier: Apache-2.0
#include "tests/fuzz/hostile_peer.hpp"

#include <algorithm>
#include <cstring>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "cluster/log_entry.hpp"
#include "cluster/recovery/batch_frames.hpp"
#include "cluster/snapshot/snapshot_frames.hpp"
#include "cluster/transport/peer_mesh.hpp"
#include "journal/format/batch.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/testing/fake_network.hpp"
#include "runtime/upgrade/upgrade_group.hpp"

namespace lockstep::testing {
namespace {

using namespace lockstep::cluster;

constexpr consensus::NodeId victim_node = 9;
constexpr consensus::NodeId friendly_node = 1;
constexpr consensus::NodeId removed_node = 3;
constexpr consensus::NodeId attackers[] = {2, removed_node, 7, 2};

PeerHello hello_of(consensus::NodeId node) {
  PeerHello hello;
  hello.cluster_id = {1, 2};
  hello.node = node;
  return hello;
}

std::string_view text_of(std::span<const std::byte> bytes) {
  return {reinterpret_cast<const char*>(bytes.data()), bytes.size()};
}

/// A simulated peer that knows the cluster's shared secret, so it can authenticate.
class TestPeer {
 public:
  TestPeer(FakeNetwork& network, consensus::NodeId node) : network_(network), id_(network.connect()) {
    self_.hello = hello_of(node);
    self_.key = ClusterKey(16, std::byte{1});
    self_.members = {victim_node};
    self_.max_body = 1U << 16U;
    const std::uint8_t nonce[32] = {static_cast<std::uint8_t>(node)};
    channel_ = std::make_unique<PeerChannel>(self_, PeerSide::dialer, nonce, victim_node);
  }
  /// Exchanges pending bytes with the node under test. Call between polls.
  void exchange_bytes() {
    if (!channel_->output().empty()) network_.client_sends(id_, std::exchange(channel_->output(), {}));
    const std::string received = network_.client_reads(id_);
    for (auto rest = std::as_bytes(std::span(received)); !rest.empty();) rest = rest.subspan(channel_->take(rest));
  }
  [[nodiscard]] io::ConnectionId id() const { return id_; }
  [[nodiscard]] PeerChannel& channel() { return *channel_; }

 private:
  FakeNetwork& network_;
  io::ConnectionId id_;
  PeerChannel::Self self_;
  std::unique_ptr<PeerChannel> channel_;
};

/// The member under attack, reused for all fuzz inputs. It has one well-behaved peer, and its clock never advances.
class Victim final : PeerHandler {
 public:
  Victim() : mesh_(network_, options()) {
    mesh_.set_peers({{friendly_node, {}, true}, {attackers[0], {}, true}}, {{removed_node, 5}});
    mesh_.set_local_state({.is_empty = false, .has_leader_contact = true});
    friendly_ = std::make_unique<TestPeer>(network_, friendly_node);
    settle([&] { friendly_->exchange_bytes(); });
    LOCKSTEP_ASSERT(friendly_->channel().is_open(), "a member's handshake must succeed");
  }

  void attack(std::string_view bytes, std::size_t chunk_bytes) {
    const io::ConnectionId id = network_.connect();
    send_and_check(id, bytes, chunk_bytes);
  }
  void attack_as(consensus::NodeId node, std::string_view bytes, std::size_t chunk_bytes) {
    TestPeer attacker(network_, node);
    // Pretend to have no leader during the handshake, so that the node accepts even a non-member with the cluster key.
    mesh_.set_local_state({.is_empty = false, .has_leader_contact = false});
    settle([&] { attacker.exchange_bytes(); });
    mesh_.set_local_state({.is_empty = false, .has_leader_contact = true});
    LOCKSTEP_ASSERT(attacker.channel().is_open(), "a handshake with the cluster key must succeed");
    send_and_check(attacker.id(), bytes, chunk_bytes);
  }

 private:
  static PeerMesh::Options options() {
    PeerMesh::Options made;
    made.hello = hello_of(victim_node);
    made.key = ClusterKey(16, std::byte{1});
    made.max_batch_bytes = 4096;
    made.draw_nonce = [](std::span<std::uint8_t> into) { std::ranges::fill(into, std::uint8_t{7}); };
    return made;
  }

  template <class Others>
  void settle(Others others) {
    for (int idle = 0; idle < 3;) {
      others();
      idle = mesh_.poll({.real_ns = 0, .steady_ns = 1}, *this) > 0 ? 0 : idle + 1;
      mesh_.flush();
    }
  }

  void send_and_check(io::ConnectionId id, std::string_view bytes, std::size_t chunk_bytes) {
    network_.set_chunk_bytes(chunk_bytes);
    network_.client_sends(id, bytes);
    settle([] {});
    network_.set_chunk_bytes(SIZE_MAX);
    network_.client_closes(id);
    settle([] {});
    LOCKSTEP_ASSERT(network_.open_count() == 1, "the node must close the connection after the fuzz peer disconnects");
    write_frame(PeerFrameKind::elect_now, object_bytes(ElectNowBody{++last_sent_, 0, 0}),
                friendly_->channel().output());
    settle([&] { friendly_->exchange_bytes(); });
    LOCKSTEP_ASSERT(last_received_ == last_sent_, "messages from the well-behaved peer must be delivered");
  }

  /// Decodes each kind of frame as the replicator does.
  Result<void> on_frame(consensus::NodeId peer, PeerFrameKind kind, std::span<const std::byte> body) override {
    const auto checked = [](const auto& read) { return read ? Result<void>{} : std::unexpected(read.error()); };
    switch (kind) {
      case PeerFrameKind::checkpoint:
      case PeerFrameKind::served:
      case PeerFrameKind::fenced:
        return checked(read_checkpoint(body));
      case PeerFrameKind::clock:
        return checked(read_clock(body));
      case PeerFrameKind::term_question:
      case PeerFrameKind::term_reply:
        return checked(read_term(body));
      case PeerFrameKind::skip:
        return checked(read_skip(body));
      case PeerFrameKind::crash_report:
        return checked(read_crash_report(body));
      case PeerFrameKind::epoch:
        return checked(read_epoch_report(body));
      case PeerFrameKind::progress:
        return checked(read_progress(body));
      case PeerFrameKind::upgrade:
        return checked(decode_upgrade_message(body));
      case PeerFrameKind::hash_secret:
        return checked(read_hash_secret(body));
      case PeerFrameKind::removed:
        return checked(read_removed(body));
      case PeerFrameKind::snapshot_fetch:
        return checked(read_snapshot_fetch(body));
      case PeerFrameKind::batch_fetch:
        return checked(read_batch_fetch(body));
      case PeerFrameKind::batch_piece:
        return checked(read_batch_piece(body));
      case PeerFrameKind::snapshot_piece:
        check_piece(LOCKSTEP_TRY(read_snapshot_piece(body)),
                    body.subspan(std::min(body.size(), sizeof(SnapshotPiece))));
        return {};
      default:
        check_message(LOCKSTEP_TRY(read_message(peer, kind, body)));
        return {};
    }
  }
  void check_message(const PeerMessage& message) {
    if (message.message.peer == friendly_node) {
      last_received_ = std::get<consensus::ElectNow>(message.message.body).term;
      return;
    }
    LOCKSTEP_ASSERT(message.message.peer != removed_node, "messages from a removed member must be dropped");
    const auto* const request = std::get_if<consensus::AppendRequest>(&message.message.body);
    LOCKSTEP_ASSERT(message.batches.size() == (request == nullptr ? 0 : request->entries.size()),
                    "a decoded append request must carry one batch per log entry");
    for (const BatchView& batch : message.batches)
      LOCKSTEP_ASSERT(batch.header->payload_digest == hash_payload(batch.payload),
                      "batch payload must match its digest");
  }
  static void check_piece(const SnapshotPiece& piece, std::span<const std::byte> bytes) {
    LOCKSTEP_ASSERT(bytes.size() == piece.length && piece.length <= snapshot_piece_bytes,
                    "snapshot chunk length must match its header and be within the limit");
  }

  FakeNetwork network_;
  PeerMesh mesh_;
  std::unique_ptr<TestPeer> friendly_;
  std::uint64_t last_sent_ = 0;
  std::uint64_t last_received_ = 0;
};

Victim& victim() {
  static const auto the_victim = std::make_unique<Victim>();
  return *the_victim;
}

/// Builds frames from (kind, length, body) groups in `input`, adding valid checksums that a fuzzer could not guess.
std::string frames_of(std::span<const std::byte> input) {
  std::string frames;
  while (input.size() >= 2) {
    const std::size_t length = std::min(input.size() - 2, std::size_t{4} * std::to_integer<std::size_t>(input[1]));
    write_frame(static_cast<PeerFrameKind>(input[0]), input.subspan(2, length), frames);
    input = input.subspan(2 + length);
  }
  return frames;
}

struct OneBatch final : BatchSource {
  explicit OneBatch(std::span<const std::byte> content) : payload(content.begin(), content.end()) {
    header = seal_batch({}, {.payload = payload, .record_count = 1, .first_time_ns = 1, .last_time_ns = 1});
  }
  Result<BatchView> batch(consensus::Index, const consensus::Entry&) override { return BatchView{&header, payload}; }
  std::vector<std::byte> payload;  ///< A copy, because records must be aligned and the fuzzer input may not be.
  BatchHeader header;
};

/// Builds an AppendRequest for one batch that has `input` as its payload and a header with valid checksums.
std::string batch_of(std::span<const std::byte> input) {
  std::string frame;
  OneBatch source(input);
  const consensus::AppendRequest request{1, 0, 0, 0, {consensus::no_op_entry(1)}};
  write_message({victim_node, request}, source, 1U << 16U, frame);
  return frame;
}

/// Builds one valid message of each kind. Each (message, offset, value) triple in `patches` then overwrites one byte.
std::string patched_messages(std::span<const std::byte> patches) {
  static const auto valid = [] {
    const consensus::Membership members{{1, "10.0.0.1:7100", consensus::MemberRole::voter}};
    const std::vector<std::byte> listed = encode(members);
    std::vector<std::byte> record(record_bytes(listed.size()));
    RecordHeader header{.length = static_cast<std::uint32_t>(listed.size()), .kind = RecordKind::membership, .seq = 1};
    std::memcpy(record.data(), &header, sizeof header);
    std::memcpy(record.data() + sizeof header, listed.data(), listed.size());
    std::vector<std::pair<PeerFrameKind, std::string>> bodies;
    const auto add = [&](PeerFrameKind kind, const auto& body) {
      bodies.emplace_back(kind, text_of(object_bytes(body)));
    };
    bodies.emplace_back(PeerFrameKind::append_request, batch_of(record).substr(sizeof(PeerFrameHeader)));
    const SnapshotManifest manifest{7, disk_block_bytes, {1, 2}, {}, {}};
    bodies.emplace_back(PeerFrameKind::install_request,
                        encode(consensus::InstallRequest{2, {{7, 1, 1, members}, encode(manifest)}}));
    add(PeerFrameKind::vote_request, VoteRequestBody{1, 1, 1, 0, 0, {}});
    add(PeerFrameKind::vote_reply, VoteReplyBody{1, 1, 0, {}});
    add(PeerFrameKind::append_reply, AppendReplyBody{1, 0, 1});
    add(PeerFrameKind::checkpoint, CheckpointBody{1, 1, 1, {}, {}, {}});
    add(PeerFrameKind::clock, ClockBody{1});
    add(PeerFrameKind::removed, RemovedBody{1});
    add(PeerFrameKind::snapshot_fetch, SnapshotPiece{{1, 2}, 7, 0, disk_block_bytes, {}});
    add(PeerFrameKind::snapshot_piece, SnapshotPiece{{1, 2}, 7, 0, 0, {}});
    return bodies;
  }();
  auto bodies = valid;
  for (; patches.size() >= 3; patches = patches.subspan(3)) {
    std::string& body = bodies[std::to_integer<std::size_t>(patches[0]) % bodies.size()].second;
    body[std::to_integer<std::size_t>(patches[1]) % body.size()] = static_cast<char>(patches[2]);
  }
  std::string frames;
  for (const auto& [kind, body] : bodies) write_frame(kind, std::as_bytes(std::span(body)), frames);
  return frames;
}

std::string bytes_of(unsigned how, std::span<const std::byte> input) {
  switch (how) {
    case 0:
      return std::string(text_of(input));
    case 1:
      return frames_of(input);
    case 2:
      return batch_of(input);
    default:
      return patched_messages(input);
  }
}

}  // namespace

void drive_peer(std::span<const std::uint8_t> input) {
  if (input.empty()) return;
  const unsigned control = input[0];
  const std::string bytes = bytes_of(control >> 3U & 3U, std::as_bytes(input.subspan(1)));
  const std::size_t chunk_bytes = control < 128 ? SIZE_MAX : 1 + std::size_t{16} * (control >> 5U & 3U);
  if ((control & 1U) == 0)
    victim().attack(bytes, chunk_bytes);
  else
    victim().attack_as(attackers[control >> 1U & 3U], bytes, chunk_bytes);
}

}  // namespace lockstep::testing
