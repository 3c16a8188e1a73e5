// SPDX-License-Identifier: Apache-2.0
#pragma once

/// JournalRepair: what a member does whose journal has lost batches: it stands where the Replicator else does, executes
/// nothing, votes for nobody, acknowledges nothing, and has the other members mend its journal. Then its work is over,
/// and the directory is opened anew, as an ordinary member's.
///
///     next hole ─▶ nothing but a seal or a header ──────────────────────────────▶ written anew
///        ▲    ├──▶ batches between two known chains ─▶ asked of one peer after the other ─▶ fill_gap()
///        │    ├──▶ the end is gone, or what was committed is not what stood here ─▶ who leads? ─▶ end_before_gap(),
///        │    │         and on from there by what was committed
///        │    └──▶ nobody has the batches any more ─▶ a peer's snapshot, which takes the journal's place
///        └─────────── until none is left ─▶ wants_reopening()
///
/// * A batch between two known chains may come from whoever has it: the chain proves that it is the one that stood
///   there. So two members mend each other, and nobody need lead.
/// * Where the history's end is gone, nobody can tell how far this member had acknowledged it. The leader's log has all
///   of that which counts, so up to its end, as it was when it was asked, the member is in limbo afterwards.
/// * Each step is durable before the next, and a crash at any leaves the damaged journal or a mended one.
///
/// Blocking reads and writes; a long one costs connections, which come again. The thread that owns the Disk and the
/// peers' Network; failed(), wants_reopening() and progress() are for any.

#include <atomic>
#include <cstdint>
#include <deque>
#include <mutex>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "journal/write/recovery.hpp"
#include "runtime/cluster/repair/repair_source.hpp"
#include "runtime/cluster/snapshot/snapshot_fetch.hpp"
#include "runtime/cluster/stored_log.hpp"
#include "runtime/cluster/transport/peer_mesh.hpp"
#include "runtime/core/agent.hpp"

namespace lockstep::cluster {

/// For people.
struct RepairProgress {
  std::size_t gaps = 0;     ///< that are left, the one under way included
  std::uint64_t first = 0;  ///< batches that are missing there
  std::uint64_t last = 0;
  std::uint64_t fetched = 0;  ///< how many of them are here
  std::string doing;
};

class JournalRepair final : public Agent, private PeerHandler {
 public:
  static constexpr std::int64_t ask_again_ns = 1'000'000'000;  ///< of another peer, without an answer
  static constexpr std::int64_t rest_ns = 100'000'000;         ///< when no peer could help

  /// `recovered` has holes; `left` is what can be read of the journal in spite of them.
  JournalRepair(PeerMesh& peers, Disk& disk, Recovered recovered, CorruptLog left);

  [[nodiscard]] std::string_view name() const override { return "journal repair"; }
  int do_work(const Now& now) override;
  [[nodiscard]] std::int64_t deadline_ns() const override { return deadline_ns_; }

  [[nodiscard]] bool wants_reopening() const { return wants_reopening_.load(std::memory_order_acquire); }
  [[nodiscard]] bool failed() const { return failed_.load(std::memory_order_acquire); }
  /// Why; once failed() has been seen.
  [[nodiscard]] const Error& failure() const { return failure_; }
  [[nodiscard]] RepairProgress progress() const;

 private:
  enum class Way : std::uint8_t { fill, end, install };
  /// Of who leads in this node's term or a later one, and has committed something.
  struct LeadersWord {
    consensus::NodeId node = 0;
    consensus::Term term = 0;
    consensus::Index committed = 0;
    consensus::Index last_index = 0;
  };
  struct Gathered {
    BatchHeader header;
    std::vector<std::byte> payload;
    std::uint64_t term = 0;
    bool is_committed = false;
  };

  // PeerHandler
  [[nodiscard]] bool on_message(PeerMessage message) override;
  void on_checkpoint(consensus::NodeId, const Checkpoint&) override {}
  void on_removed(consensus::NodeId peer, consensus::Index index) override;
  void on_snapshot_piece(consensus::NodeId peer, const SnapshotPiece& piece, std::span<const std::byte> bytes) override;
  void on_batch_fetch(consensus::NodeId peer, const BatchFetch& wanted) override;
  void on_batch_piece(consensus::NodeId peer, const BatchPieceView& reply) override;

  [[nodiscard]] bool has_ended() const {
    return failed_.load(std::memory_order_relaxed) || wants_reopening_.load(std::memory_order_relaxed);
  }
  [[nodiscard]] const HardState& state() const { return recovered_.hard_state.value(); }
  [[nodiscard]] bool is_filled() const { return position_.index == gaps_.front().last_index; }
  [[nodiscard]] bool needs_batches() const { return way_ == Way::fill && !gaps_.empty(); }
  int carry_on();
  void begin_gap();
  void gather_again();
  void take_batches(consensus::NodeId peer, const BatchPieceView& reply);
  [[nodiscard]] bool knows_beginning() const;
  [[nodiscard]] bool belongs_here(const BatchHeader& batch) const;
  [[nodiscard]] bool note_term(consensus::Term newest);
  void fill();
  void take_other_way(std::string_view why);
  void end_before();
  void rewind_to();
  void go_on_from_gap(bool must_cut);
  void want_snapshot(std::string_view why);
  int fetch_snapshot();
  void install(const consensus::Snapshot& snapshot);
  void finish();
  void ask();
  void wait(bool is_alone);
  [[nodiscard]] bool begin_recovering();
  [[nodiscard]] bool note_end();
  void tell(std::string_view doing);
  void fail_with(Error error);

  PeerMesh& peers_;
  Disk& disk_;
  Recovered recovered_;
  CorruptLog log_;
  RepairSource repair_source_;
  SnapshotFetch fetch_;
  std::deque<Gap> gaps_;
  Gap first_gap_;  ///< with which this began: what is left of it in the end must be another
  Way way_ = Way::fill;
  bool up_to_snapshot_ = false;         ///< the hole under way has no end, and is filled in two steps
  std::optional<JournalPosition> end_;  ///< where the journal ends, if its end was gone
  std::uint64_t segment_bytes_ = 0;     ///< of the hole's segment; 0: nothing tells
  JournalPosition position_;            ///< behind what has been gathered
  std::vector<Gathered> gathered_;
  std::uint64_t gathered_bytes_ = 0;  ///< as they will lie in the journal
  std::optional<LeadersWord> word_;
  std::set<consensus::NodeId> passed_over_;  ///< who could not help with what is wanted now
  std::size_t without_ = 0;                  ///< how many of them have it no longer
  consensus::NodeId asked_ = 0;
  std::int64_t asked_ns_ = 0;
  std::int64_t rest_until_ns_ = 0;
  int rests_ = 0;          ///< since something last came of it
  std::string_view said_;  ///< for what it waits, as the log has it
  std::int64_t now_ns_ = 0;
  std::int64_t deadline_ns_ = 0;
  std::atomic<bool> wants_reopening_{false};  // release where it is set, acquire in wants_reopening()
  std::atomic<bool> failed_{false};           // release in fail_with, acquire in failed(): who sees it sees failure_
  Error failure_;
  mutable std::mutex progress_mutex_;  // taken when something changed, and by readers
  RepairProgress progress_;
};

}  // namespace lockstep::cluster
