// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Records an executor's recent activity, for diagnosing divergence between replicas: the writes and output of each
/// handler call, and the hash of each changed actor whenever its shard is hashed. This data ("evidence", see
/// evidence_format.hpp) is kept in a ring of fixed-size chunks. Recording allocates only for a handler whose writes do
/// not fit its record. Executor thread only, except for request().

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <future>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <vector>

#include "runtime/executor/evidence_format.hpp"
#include "runtime/executor/shard.hpp"

namespace lockstep {

class ActorHost;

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
  /// Records an invocation that succeeded, and commits its step in `arena`.
  void commit(const InvocationInfo& info, Arena& arena, const EffectStage& stage);
  void record_trap(const InvocationInfo& info, TrapKind trap);
  /// Records that a page of an actor did not match its checksum. Call before ShardMemory::rehash().
  void record_corrupt_page(const Address& actor, std::uint64_t page);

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

 private:
  static constexpr std::size_t chunk_bytes = 1U << 20U;

  void on_hashed(const ShardMemory& memory, std::uint32_t index, std::uint64_t head_bytes) override;
  void commit_in_parts(const InvocationInfo& info, Arena& arena, std::span<const std::byte> effects);

  void attach(EvidenceRecorder* recorder);
  RecordedEvidence start_ring(std::uint64_t last_batch);
  void open_chunk(std::size_t number);
  void close_chunk();
  void make_room();
  [[nodiscard]] bool copy_log(const UndoLog& log);
  EvidenceRecord& open_record(const InvocationInfo& info);
  void serve_request();

  ActorHost& host_;
  std::byte* top_ = nullptr;  // End of the newest record.
  // Highest address in the current chunk at which a record of maximum size still fits.
  std::byte* last_start_ = nullptr;
  // Pages with changes that no record shows. Their hashes are recorded with the next hash of their actor.
  std::set<std::pair<Address, std::uint64_t>> unexplained_pages_;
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
