// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Wire format of the peer protocol. A frame is a 16-byte header and `length` bytes of body. Fields are
/// little-endian and naturally aligned, with no implicit padding. Reserved bytes are zero. Diagrams show byte offsets.
///
///      0        4      5      8       16
///     +--------+------+------+-------+---------
///     | length | kind | zero | check | body ...            check: XXH3-64 of the body, seeded with bytes [0, 8)
///     +--------+------+------+-------+---------
///
///     kind             body
///     hello            PeerHello            starts the handshake (peer_channel.hpp)
///     proof            PeerProof
///     manifest         an encoded Manifest; ends the handshake between different programs
///     address          the sender's advertised HOST:PORT, as text; follows the handshake
///     client_addresses the sender's native HOST:PORT, a space and its HTTP URL, as text; follows the handshake.
///                      A peer of the same release also gets a space and the admin HOST:PORT, which may be empty.
///                      If the sender accepts forwarded clients, a space and its key follow, as NUMBER:NUMBER
///     vote_request     VoteRequestBody
///     vote_reply       VoteReplyBody
///     append_request   AppendRequestBody, then an EntryHead and payload per entry, zero-padded to 16 bytes:
///
///                       0      48      64       192                      (multiple of 16)
///                      +------+-------+--------+---------+------+-------+--------
///                      | body | term 8| header | payload | 0 .. | term 8| header ...
///                      |      | zero 8|  128   |         |      | zero 8|
///                      +------+-------+--------+---------+------+-------+--------
///
///     append_reply     AppendReplyBody
///     elect_now        ElectNowBody
///     checkpoint       CheckpointBody: the sender's state hashes after a batch
///     served           like checkpoint, for hashes whose results a leader has sent to clients
///     fenced           CheckpointBody: the sender is fenced; the newest served hashes that it knows, or zeros
///     clock            ClockBody: a request for the receiver's clocks, or the reply (clock_watch.hpp)
///     progress         ProgressBody: the sender's health (progress_monitor.hpp)
///     removed          RemovedBody: the receiver was removed from the cluster
///     install_request, snapshot_fetch, snapshot_piece
///                      snapshot_frames.hpp
///     batch_fetch, batch_piece
///                      batch_frames.hpp
///     term_question    TermBody: is the receiver still in this term? (read_index.hpp)
///     term_reply       TermBody: sent only if the term matches
///     skip             a Skip that the cluster has committed
///     crash_report     a CrashReport (cluster/recovery/judge.hpp)
///     epoch            an EpochReport: sent after the handshake, and whenever it changes
///     upgrade          an UpgradeMessage (runtime/upgrade/upgrade_group.hpp)
///     alive            empty: keepalive
///
/// An entry is sent as its term and its batch (log_entry.hpp). A request that does not fit in one frame is split into
/// several self-contained requests. The check of such a frame covers only the AppendRequestBody and each EntryHead,
/// each hash seeding the next, because the heads hold the digests of the payloads.
///
/// Decoders validate lengths, kinds, indexes, digests and chain hashes before use. Pure functions; thread-safe.

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <type_traits>
#include <vector>

#include "base/error.hpp"
#include "cluster/consensus/message.hpp"
#include "cluster/recovery/judge.hpp"
#include "cluster/transport/build_id.hpp"
#include "journal/format/batch.hpp"
#include "journal/format/format.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/format/operator_name.hpp"
#include "lockstep/detail/siphash.hpp"
#include "runtime/core/checkpoint.hpp"
#include "runtime/core/leadership.hpp"

namespace lockstep::cluster {

inline constexpr std::uint64_t peer_magic = magic("LKSTPEER");
inline constexpr std::uint32_t peer_version = 11;
/// Required alignment of a frame body passed to a decoder.
inline constexpr std::size_t peer_body_alignment = 16;

enum class PeerFrameKind : std::uint8_t {
  hello = 1,
  proof = 2,
  vote_request = 3,
  vote_reply = 4,
  append_request = 5,
  append_reply = 6,
  elect_now = 7,
  alive = 8,
  checkpoint = 9,
  clock = 10,
  progress = 11,
  removed = 12,
  manifest = 13,
  address = 14,
  client_addresses = 15,
  install_request = 16,
  snapshot_fetch = 17,
  snapshot_piece = 18,
  batch_fetch = 20,
  batch_piece = 21,
  term_question = 24,
  term_reply = 25,
  skip = 26,
  upgrade = 27,
  hash_secret = 28,
  crash_report = 29,
  served = 30,
  fenced = 31,
  epoch = 32,
};

struct PeerFrameHeader {
  std::uint32_t length = 0;  ///< Body length in bytes.
  PeerFrameKind kind{};
  std::uint8_t zero[3] = {};
  std::uint64_t check = 0;
};
static_assert(sizeof(PeerFrameHeader) == 16 && alignof(PeerFrameHeader) == 8);
static_assert(offsetof(PeerFrameHeader, kind) == 4 && offsetof(PeerFrameHeader, check) == 8);

/// Identifies the behaviour of the inexact libm functions that a program uses. It is zero if the program uses none.
struct LibmFingerprint {
  std::uint64_t functions = 0;  ///< A hash of their names.
  std::uint64_t results = 0;    ///< A hash of their results for fixed arguments.
};

/// The first handshake message. Both sides must belong to the same cluster. If they run the same release of the
/// application, they must also have the same application, schema, genesis record and batch sizes.
struct PeerHello {
  std::uint64_t magic = peer_magic;
  std::uint32_t version = peer_version;
  std::uint8_t is_empty = 0;     ///< 1 if the sender has no log and no recorded vote.
  std::uint8_t upgrades = 0;     ///< 1 if the sender accepts other builds (rolling upgrade).
  std::uint8_t is_log_only = 0;  ///< 1 if the sender does not apply the log and so sends no state hashes.
  std::uint8_t durability = 0;   ///< The sender's Durability.
  ClusterId cluster_id;
  std::uint64_t node = 0;
  std::uint64_t application = 0;  ///< Application::digest(): messages, actors and state layout.
  std::uint64_t schema_id = 0;
  Digest genesis;  ///< settings_digest() of the genesis record, the first record in the journal.
  BuildId build;
  std::uint8_t nonce[32] = {};  ///< Random challenge that the peer must include in its HMAC.
  std::uint32_t batch_buffers = 0;
  std::uint32_t max_batch_bytes = 0;
  /// Identifies the sender's application release by the batch at which the previous release stopped. 0 if the
  /// application was never upgraded.
  std::uint64_t frozen_batch = 0;
  /// Identifies the sender's hash secret without revealing it. 0 if the sender has none yet.
  std::uint64_t hash_secret_id = 0;
  LibmFingerprint libm;
};
static_assert(sizeof(PeerHello) == 160 && std::has_unique_object_representations_v<PeerHello>);
static_assert(offsetof(PeerHello, version) == 8 && offsetof(PeerHello, is_empty) == 12);
static_assert(offsetof(PeerHello, upgrades) == 13 && offsetof(PeerHello, is_log_only) == 14);
static_assert(offsetof(PeerHello, cluster_id) == 16 && offsetof(PeerHello, batch_buffers) == 120);
static_assert(offsetof(PeerHello, node) == 32 && offsetof(PeerHello, application) == 40);
static_assert(offsetof(PeerHello, schema_id) == 48 && offsetof(PeerHello, genesis) == 56);
static_assert(offsetof(PeerHello, build) == 72 && offsetof(PeerHello, nonce) == 88);
static_assert(offsetof(PeerHello, frozen_batch) == 128 && offsetof(PeerHello, hash_secret_id) == 136);
static_assert(offsetof(PeerHello, libm) == 144);

struct ClockBody {
  static constexpr std::int64_t none = -1;

  std::int64_t asked_ns = 0;       ///< Send time on the requester's boot clock; echoed in the reply.
  std::int64_t wall_ns = none;     ///< The responder's wall clock; `none` in a request.
  std::int64_t cluster_ns = none;  ///< The responder's cluster time; `none` if it is not set.
};
static_assert(sizeof(ClockBody) == 24 && offsetof(ClockBody, cluster_ns) == 16);

struct ProgressBody {
  static constexpr std::uint32_t can_lead = 1;
  static constexpr std::uint32_t is_stalled = 2;
  static constexpr std::uint32_t is_confirmed_leader = 4;
  static constexpr std::uint32_t has_lost_batches = 8;
  static constexpr std::uint32_t has_wrong_clock = 16;
  static constexpr std::uint32_t receiver_is_behind = 32;  ///< Set only by a leader.
  static constexpr std::uint32_t can_vote = 64;  ///< The sender is not recovering, and would not be after a crash.
  static constexpr std::uint32_t is_memory_full = 128;           ///< More state could get the sender killed.
  static constexpr std::uint32_t receiver_is_unconfirmed = 256;  ///< The leader has not yet seen it catch up.
  static constexpr std::uint32_t has_memory_fault = 512;         ///< The sender's process has found corrupt memory.

  std::uint64_t term = 0;
  std::uint64_t leader = 0;
  std::uint32_t flags = 0;
  std::uint32_t user_reply_kib = 0;  ///< The RecordHeader::user_reply_kib that the sender's memory requires.
  /// The longer of the sender's current and previous disk stall. A stall is a period in which work is pending but none
  /// completes.
  std::uint64_t disk_ms = 0;
  std::uint64_t execution_ms = 0;  ///< Like disk_ms, for the time its executors take to finish a batch.
  AcknowledgedIndexes acknowledged = {};
  std::uint64_t lost_index = 0;    ///< If not 0, the sender stops because the cluster has lost this committed batch.
  std::uint64_t synced_index = 0;  ///< See BatchPool::synced().

  [[nodiscard]] bool has(std::uint32_t flag) const { return (flags & flag) != 0; }
};
static_assert(sizeof(ProgressBody) == 568 && offsetof(ProgressBody, acknowledged) == 40);
static_assert(offsetof(ProgressBody, user_reply_kib) == 20);

struct RemovedBody {
  std::uint64_t index = 0;  ///< Index of the membership entry that excludes the receiver.
};
static_assert(sizeof(RemovedBody) == 8);

struct PeerProof {
  std::uint8_t mac[32] = {};  ///< HMAC-SHA256 that proves the sender has the cluster key.
};
static_assert(sizeof(PeerProof) == 32);

struct VoteRequestBody {
  std::uint64_t term = 0;
  std::uint64_t last_index = 0;
  std::uint64_t last_term = 0;
  std::uint8_t pre_vote = 0;
  std::uint8_t disrupt_leader = 0;
  std::uint8_t zero[6] = {};
};
static_assert(sizeof(VoteRequestBody) == 32 && offsetof(VoteRequestBody, pre_vote) == 24);

struct VoteReplyBody {
  std::uint64_t term = 0;
  std::uint8_t granted = 0;
  std::uint8_t pre_vote = 0;
  std::uint8_t needs_unanimity = 0;
  std::uint8_t zero[5] = {};
};
static_assert(sizeof(VoteReplyBody) == 16 && offsetof(VoteReplyBody, pre_vote) == 9);

struct AppendRequestBody {
  std::uint64_t term = 0;
  std::uint64_t previous_index = 0;
  std::uint64_t previous_term = 0;
  std::uint64_t commit_index = 0;
  std::uint32_t entries = 0;
  std::uint32_t zero = 0;
  std::uint64_t zero1 = 0;
};
static_assert(sizeof(AppendRequestBody) == 48 && offsetof(AppendRequestBody, entries) == 32);

struct EntryHead {
  std::uint64_t term = 0;
  std::uint64_t zero = 0;
  BatchHeader batch;
};
static_assert(sizeof(EntryHead) == 144 && offsetof(EntryHead, batch) == 16);

struct AppendReplyBody {
  std::uint64_t term = 0;
  std::uint64_t rejected_index = 0;
  std::uint64_t last_index = 0;
};
static_assert(sizeof(AppendReplyBody) == 24);

struct ElectNowBody {
  std::uint64_t term = 0;
  std::uint64_t last_index = 0;
  std::uint64_t last_term = 0;
};
static_assert(sizeof(ElectNowBody) == 24);

struct CheckpointBody {
  std::uint64_t batch = 0;
  std::uint64_t seq = 0;
  std::int64_t time_ns = 0;
  Digest root;
  Digest effects;
  Digest chain;
};
static_assert(sizeof(CheckpointBody) == 72 && std::has_unique_object_representations_v<CheckpointBody>);

enum class ProposalOutcome : std::uint32_t { open, committed, outdated };

/// See cluster/recovery/epochs.hpp.
struct EpochReport {
  HistoryBreak committed = {};  ///< The last break that the sender knows, or zeros.
  HistoryBreak proposed = {};   ///< The break after which an operator wants the sender's state to continue, or zeros.
  std::uint32_t is_rejoining = 0;  ///< 1 if the sender is fenced, and fetches the state without an operator.
  ProposalOutcome outcome = ProposalOutcome::open;  ///< Of the receiver's proposal. A leader sends it once.
  OperatorName proposed_by = {};

  friend bool operator==(const EpochReport&, const EpochReport&) = default;
};
static_assert(sizeof(EpochReport) == 72 && std::has_unique_object_representations_v<EpochReport>);
static_assert(offsetof(CheckpointBody, root) == 24 && offsetof(CheckpointBody, chain) == 56);

struct TermBody {
  std::uint64_t term = 0;
  std::uint64_t round = 0;  ///< Number of the leader's ReadIndex request; echoed in the reply.
};
static_assert(sizeof(TermBody) == 16 && offsetof(TermBody, round) == 8);

/// Returns the encoded size of an entry, including padding.
[[nodiscard]] constexpr std::size_t entry_bytes(std::size_t payload_bytes) {
  return sizeof(EntryHead) + ((payload_bytes + peer_body_alignment - 1) & ~(peer_body_alignment - 1));
}
/// Returns the maximum body size, which fits the largest batch and is at least 1 MiB.
[[nodiscard]] constexpr std::size_t max_body_bytes(std::size_t max_batch_bytes) {
  return sizeof(AppendRequestBody) + entry_bytes(max_batch_bytes < (1U << 20U) ? 1U << 20U : max_batch_bytes);
}

/// Supplies the batch contents for outgoing AppendRequests, because Raft entries hold only metadata. A returned
/// BatchView is valid until the next batch() call.
class BatchSource {
 public:
  virtual ~BatchSource() = default;
  /// Returns the batch for `entry`. On error, the request is sent without this and later entries.
  [[nodiscard]] virtual Result<BatchView> batch(consensus::Index index, const consensus::Entry& entry) = 0;
  /// Returns true if the request must end with the batch that batch() has just returned.
  [[nodiscard]] virtual bool is_request_full() const { return false; }
};

/// Appends an encoded entry to `output`.
void write_entry(const StoredBatch& entry, std::string& output);
/// Decodes exactly `entries` entries starting at `first_index`, and verifies their digests and chain hashes. `bytes`
/// must be aligned to peer_body_alignment. If `sector_hashes` has room, the batches keep theirs in it.
[[nodiscard]] Result<std::vector<StoredBatch>> read_entries(std::span<const std::byte> bytes, std::uint32_t entries,
                                                            consensus::Index first_index,
                                                            std::span<std::uint32_t> sector_hashes = {});

void write_frame(PeerFrameKind kind, std::span<const std::byte> body, std::string& output);

/// Appends `message` as one or more frames of at most `max_body` body bytes. An append request stops before the first
/// batch that is unavailable or too large.
///
/// If `tail` is not null and the message ends with a large payload, that payload is not copied. `*tail` then points to
/// it until the next call of `batches`, and the caller must send it directly after `output`.
void write_message(const consensus::Message& message, BatchSource& batches, std::size_t max_body, std::string& output,
                   std::span<const std::byte>* tail = nullptr);

/// A decoded message. `batches` points into the frame body.
struct PeerMessage {
  consensus::Message message;
  std::vector<BatchView> batches;
  std::vector<std::uint32_t> sector_hashes = {};  ///< `batches` point into this array, so do not copy the message.
};

/// Decodes a Raft message, or fails with `corrupt`. `body` must be aligned to peer_body_alignment.
[[nodiscard]] Result<PeerMessage> read_message(consensus::NodeId peer, PeerFrameKind kind,
                                               std::span<const std::byte> body);

[[nodiscard]] Result<consensus::AppendReply> read_append_reply(std::span<const std::byte> body);
[[nodiscard]] Result<std::string> read_address(std::span<const std::byte> body);
[[nodiscard]] Result<MemberAddresses> read_client_addresses(consensus::NodeId from, std::span<const std::byte> body);
/// Returns the body of a client_addresses frame.
[[nodiscard]] std::string client_addresses_text(const MemberAddresses& own, bool has_same_release);
[[nodiscard]] Result<ClockBody> read_clock(std::span<const std::byte> body);
[[nodiscard]] Result<ProgressBody> read_progress(std::span<const std::byte> body);
[[nodiscard]] Result<RemovedBody> read_removed(std::span<const std::byte> body);
[[nodiscard]] Result<HashSecret> read_hash_secret(std::span<const std::byte> body);
[[nodiscard]] Result<Skip> read_skip(std::span<const std::byte> body);
[[nodiscard]] Result<CrashReport> read_crash_report(std::span<const std::byte> body);
[[nodiscard]] Result<EpochReport> read_epoch_report(std::span<const std::byte> body);
/// Decodes a term_question or term_reply.
[[nodiscard]] Result<TermBody> read_term(std::span<const std::byte> body);

[[nodiscard]] CheckpointBody body_of(const Checkpoint& checkpoint);
[[nodiscard]] Result<Checkpoint> read_checkpoint(std::span<const std::byte> body);

/// The first overload validates the header fields. The second verifies the body's length and checksum.
[[nodiscard]] bool is_valid(const PeerFrameHeader& header, std::size_t max_body);
[[nodiscard]] bool is_valid(const PeerFrameHeader& header, std::span<const std::byte> body);

}  // namespace lockstep::cluster
