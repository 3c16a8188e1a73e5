// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Records an executor's recent activity, for diagnosing divergence between replicas: the writes and output of each
/// handler call, and the hash of each changed actor whenever its shard computes that. This data is kept in a ring of
/// fixed-size chunks. Recording allocates only for a handler whose writes do not fit its record. Executor thread only,
/// except for request().

#include <atomic>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <future>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "journal/format/format.hpp"
#include "lockstep/address.hpp"
#include "lockstep/detail/actor_header.hpp"
#include "lockstep/detail/effects.hpp"
#include "runtime/crash/crash_marker.hpp"
#include "runtime/executor/shard.hpp"

namespace lockstep {

// "Evidence" is a log of what the handlers of one node wrote and sent. It is used to diagnose divergence, because a
// replay cannot reproduce what a nondeterministic handler did. The `evidence` file, which a node saves with its other
// divergence diagnostics, has this layout, with little-endian integers:
//
//     file     EvidenceHeader | host description, padded with newlines | records of executor 0 | of executor 1 | ...
//     record   EvidenceRecord | parts
//     part     EvidencePart | data
//
// All sizes are multiples of 8 bytes. The records of an executor are in the order of execution. Each delivery of a
// message has these consecutive records, which are named by their EvidenceRecord::Kind:
//
//     invoke, output and read, as they occur | result of the target | result of each other actor | saves, timers
//
// A result has the ID of its actor's first handler. A delivery that fails has only the first result. The results hold
// the effects exactly as the EffectRouter gets and hashes them.

/// Size of the region at the start of an actor's arena whose changes are left out of the evidence. The region holds
/// lockstep's own bookkeeping, such as counters and the time of the actor's last handler call.
inline constexpr std::uint64_t unrecorded_prefix_bytes = sizeof(ArenaHeader) + sizeof(ActorHeader);

struct EvidenceHeader {
  Digest checksum = {};  ///< XXH3-128 of the rest of the file.
  std::uint64_t file_magic = magic("LKSTEVID");
  std::uint32_t version = 4;
  std::uint32_t host_bytes = 0;  ///< Size of the host description, which consists of lines `NAME=VALUE`.
  std::uint64_t node = 0;
  std::uint64_t first_batch = 0;  ///< The file has every EvidenceRecord of batches first_batch to last_batch.
  std::uint64_t last_batch = 0;
};
static_assert(sizeof(EvidenceHeader) == 56 && offsetof(EvidenceHeader, node) == 32);

/// The data of a `step` part starts with this many bytes that have no meaning. The part holds a handler's undo log:
///
///     | unused | old actor struct | UndoLog::Entry, old units | ... | new actor struct | new units | ... |
inline constexpr std::size_t unused_step_bytes = 16;

struct EvidencePart {
  enum class Kind : std::uint8_t {
    step,             ///< See above. `at` is the size of the actor struct, in 16-byte units.
    write,            ///< The old bytes of a range, followed by its new bytes.
    fill,             ///< Only the new bytes of a range, because the old bytes were all zero.
    effect,           ///< Any number of effects, or only an EffectHeader if the payload did not fit.
    omitted_effects,  ///< XXH3-64 of the effects that did not fit in the record.
    omitted_writes,   ///< A hash that covers the writes that did not fit in the record.
    page_hash,        ///< Hash of a page, after reduce().
    actor_hash,       ///< Hash of the whole arena, after reduce(). Also that of page 0, unless one follows.
    page,             ///< Contents of a page when the evidence file was saved.
    corrupt_page,     ///< Marks a page that did not match its checksum. This kind carries no data.
    string_key,       ///< The stored StringKey of the actor.
    message,          ///< The padded request of an invoked handler. `at` is its size in bytes.
    actor_header,     ///< The ActorHeader after the commit.
  };
  std::uint32_t at = 0;              ///< Offset in the actor's arena, in 16-byte units.
  std::uint32_t bytes_and_kind = 0;  ///< The size of the data times 256, plus the kind.

  [[nodiscard]] Kind kind() const { return static_cast<Kind>(bytes_and_kind & 255U); }
  [[nodiscard]] bool is_page_hash() const { return kind() == Kind::page_hash || kind() == Kind::actor_hash; }
  [[nodiscard]] std::uint64_t offset() const { return std::uint64_t{at} * 16; }
  [[nodiscard]] std::size_t size() const { return sizeof *this + (bytes_and_kind >> 8U); }
  [[nodiscard]] std::uint64_t hash() const { return *reinterpret_cast<const std::uint64_t*>(this + 1); }
  [[nodiscard]] std::span<const std::byte> data() const {
    return {reinterpret_cast<const std::byte*>(this + 1), size() - sizeof *this};
  }
};
static_assert(sizeof(EvidencePart) == 8);

struct EvidenceRecord {
  static constexpr std::uint8_t has_unrecorded_writes = 1;
  static constexpr std::uint8_t stopped_actor = 2;
  static constexpr std::uint8_t postponed_stop = 4;
  static constexpr std::uint8_t discards_replies = 8;  ///< In an `output`: the invoker expects no answer.
  static constexpr std::uint8_t compacted_actor = 16;  ///< The offsets in earlier and later records are unrelated.

  enum class Kind : std::uint8_t {
    result,         ///< An actor's writes and effects in one delivery, or its hashes or pages.
    invoke,         ///< A transaction invokes a handler.
    output,         ///< An invoked handler has ended. It has no such record if it succeeds and leaves nothing.
    read,           ///< A transaction reads an actor. The ID is that of the next invocation in the actor's shard.
    timers,         ///< An actor has set timers.
    corrupt_reply,  ///< A stored reply did not match its checksum. Only the batch and `cause_seq` are set.
    save,           ///< The writes of a save of a hosted object. Of its ID, only the batch is set.
  };

  std::uint32_t bytes = 0;  ///< Includes this header.
  std::uint8_t flags = 0;
  std::uint8_t depth = 0;  ///< For `invoke`, `output` and `read`: the number of invoked handlers that are running.
  TrapKind trap = TrapKind::none;
  Kind kind = Kind::result;
  /// Identifies the recorded handler call. For a record of hashes or page contents, only the batch and actor are set.
  InvocationInfo info = {};

  [[nodiscard]] bool is_invocation() const { return kind == Kind::result && info.id.ordinal != 0; }
  [[nodiscard]] std::uint64_t batch() const { return info.id.batch; }
  [[nodiscard]] ShortAddress actor() const { return {info.actor_type, 0, info.key}; }
  [[nodiscard]] std::size_t size() const { return bytes; }
  [[nodiscard]] PackedItems<EvidencePart> parts() const {
    return {{reinterpret_cast<const std::byte*>(this + 1), bytes - sizeof *this}};
  }
};
static_assert(sizeof(EvidenceRecord) == 56 && offsetof(EvidenceRecord, info) == 8);

class ActorHost;
struct Delivery;
struct Participant;

/// The records taken from an EvidenceRecorder's ring buffer.
struct RecordedEvidence {
  std::unique_ptr<std::byte[]> memory = {};
  std::vector<std::span<const std::byte>> chunks = {};  ///< Records in `memory`, oldest first.
  std::vector<std::byte> pages = {};                    ///< Records that hold copies of arena pages.
  std::uint64_t first_batch = 0;  ///< The records of batches first_batch to last_batch are complete.
  std::uint64_t last_batch = 0;
};

class EvidenceRecorder final : private HashObserver {
 public:
  /// Records what the handlers on `host` write and send, starting after batch `last_batch`. The records are kept in a
  /// ring buffer of `ring_bytes` (at least 2 MiB). `host` must outlive the recorder.
  EvidenceRecorder(ActorHost& host, std::size_t ring_bytes, std::uint64_t last_batch);
  ~EvidenceRecorder() { attach(nullptr); }
  EvidenceRecorder(const EvidenceRecorder&) = delete;
  EvidenceRecorder& operator=(const EvidenceRecorder&) = delete;

  void begin_batch(std::uint64_t batch) { batch_ = batch; }
  void end_batch() { ring_.last_batch = batch_; }
  /// Records an invocation that succeeded, and commits its step in `arena`. If `is_hashed`, the record also gets
  /// the actor's hash; see ShardMemory::commit().
  void commit(const InvocationInfo& info, Arena& arena, const EffectStage& stage, bool is_hashed);
  /// Does the same for another actor of a transaction. Call it after the commit of the first actor.
  void commit(Participant& participant, bool is_hashed);
  /// Records a save of a hosted object. Commits its step in `arena`, or undoes the step if there is a `trap`.
  /// Unless the save `ends_delivery`, its record has InvocationKind::save.
  void end_save(const ShortAddress& actor, Arena& arena, TrapKind trap, bool ends_delivery);
  /// Records a delivery that failed. `effects` is its refusal or the report of its trap.
  void record_failure(const InvocationInfo& info, const StringKey& key, TrapKind trap,
                      std::span<const std::byte> effects);
  /// Each of the next five functions adds a record of the EvidenceRecord::Kind in its name.
  void record_invoke(const InvocationInfo& info, std::uint32_t depth, const Delivery& delivery);
  void record_output(const InvocationInfo& info, std::uint32_t depth, const Delivery& delivery,
                     const EffectStage::Mark& start);
  void record_read(const InvocationId& next, std::uint32_t depth, const Address& actor);
  void record_timers(const ActorHeader& header);
  void record_corrupt_reply(std::uint64_t seq, const EffectHeader& reply);
  /// Records that an actor gets a new image of `image_bytes`. Call before ShardMemory::replace().
  void record_compaction(const ShortAddress& actor, std::uint64_t image_bytes);
  /// Records that a page of an actor did not match its checksum. Call before ShardMemory::rehash().
  void record_corrupt_page(const ShortAddress& actor, std::uint64_t page);

  /// Returns everything recorded so far, and starts an empty recording. If `pages_after` names a batch, the result also
  /// includes the pages of actor memory that changed after that batch, limited to twice the size of the recording
  /// buffer. Call between handlers.
  [[nodiscard]] RecordedEvidence take(std::optional<std::uint64_t> pages_after);
  /// Asks the executor's thread to run take() in its next poll(), and returns a future for the result. Any thread may
  /// call this, but only one request may be outstanding.
  [[nodiscard]] std::future<RecordedEvidence> request(std::optional<std::uint64_t> pages_after);
  void poll() {
    if (requested_.load(std::memory_order_acquire)) [[unlikely]]  // Pairs with the store in request().
      serve_request();
  }
  /// Returns true if poll() has a request to serve. Thread-safe.
  [[nodiscard]] bool is_requested() const { return requested_.load(std::memory_order_relaxed); }

 private:
  static constexpr std::size_t chunk_bytes = 1U << 20U;

  /// A set of page numbers.
  class PageSet {
   public:
    void add(std::uint64_t page) {
      if (page / 64 >= bits_.size()) [[unlikely]]
        bits_.resize(page / 64 + 1);
      bits_[page / 64] |= std::uint64_t{1} << page % 64;
    }
    void for_each(const auto& visit) const {
      for (std::size_t word = 0; word != bits_.size(); ++word)
        for (std::uint64_t left = bits_[word]; left != 0; left &= left - 1)
          visit(64 * word + static_cast<std::uint64_t>(std::countr_zero(left)));
    }

   private:
    std::vector<std::uint64_t> bits_;
  };

  void on_hashed(const ShardMemory& memory, std::uint32_t index, std::uint64_t head_bytes) override;
  [[nodiscard]] static bool fits_step(const Arena& arena, std::span<const std::byte> effects);
  template <class GetEffects>
  EvidenceRecord& commit_as_step(const InvocationInfo& info, Arena& arena, const GetEffects& get_effects);
  EvidenceRecord& commit_in_parts(const InvocationInfo& info, Arena& arena, std::span<const std::byte> effects,
                                  EvidenceRecord::Kind kind = EvidenceRecord::Kind::result);
  void add_actor_hash(EvidenceRecord& record, std::span<const std::byte> image, const Digest& hash);

  void attach(EvidenceRecorder* recorder);
  RecordedEvidence start_ring(std::uint64_t last_batch);
  void open_chunk(std::size_t number);
  void close_chunk();
  void make_room();
  [[nodiscard]] bool copy_log(const UndoLog& log);
  EvidenceRecord& open_record(const InvocationInfo& info, EvidenceRecord::Kind kind = EvidenceRecord::Kind::result,
                              std::uint32_t depth = 0);
  void serve_request();

  ActorHost& host_;
  std::byte* top_ = nullptr;  // End of the newest record.
  // Highest address in the current chunk at which a record of maximum size still fits.
  std::byte* last_start_ = nullptr;
  // Pages with changes that no record shows. Their hashes are recorded with the next hash of their actor.
  std::map<ShortAddress, PageSet> unexplained_pages_;
  std::uint64_t batch_;
  std::size_t chunk_ = 0;
  std::vector<std::uint64_t> newest_batch_;  // For each chunk of the ring buffer, the last batch recorded in it.
  RecordedEvidence ring_;                    // Circular buffer of records. Its `chunks` are in address order.

  // Tells the executor that another thread wants a copy of the records. request() sets it with release ordering, after
  // writing the next two fields.
  std::atomic<bool> requested_{false};
  std::optional<std::uint64_t> pages_after_;
  std::promise<RecordedEvidence> result_;
};

}  // namespace lockstep
