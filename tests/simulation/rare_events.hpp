// SPDX-License-Identifier: Apache-2.0
#pragma once

/// RareEvents counts the situations in which a simulated cluster once failed, so that a regression test can assert that
/// its seed still reaches them. It only observes, so it does not change the run of a seed. Not thread-safe.

#include <algorithm>
#include <map>
#include <memory>

#include "cluster/consensus/testing/forwarding_engine.hpp"
#include "cluster/stored_log.hpp"
#include "journal/format/hard_state.hpp"
#include "tests/simulator/simulated_members.hpp"

namespace lockstep::testing {

class RareEvents {
 public:
  struct Counts {
    /// A member appended a leader's no-op while uncommitted batches held all its buffers.
    std::uint64_t no_ops_without_buffer = 0;
    /// A follower was told to install a snapshot while received batches waited for its executors to free a buffer.
    std::uint64_t installs_behind_batches = 0;
    // A repair fetched batches, or a snapshot, of a later term than the member had stored.
    std::uint64_t repairs_with_later_batches = 0;
    std::uint64_t repairs_with_later_snapshot = 0;
  };

  /// Returns the value to create the cluster with. This object must outlive the cluster.
  [[nodiscard]] EngineFaults engine_hook() {
    return {.wrap = [this](auto engine) { return std::make_unique<ObservedEngine>(std::move(engine), counts_); }};
  }
  void observe(SimulatedMembers& members) {
    members.before_polls([this, &members](std::uint32_t member) { observe_repair(members, member); });
  }
  [[nodiscard]] const Counts& counts() const { return counts_; }

 private:
  static constexpr consensus::Index batch_buffers = 8;  // As in SimulatedMembers::open().

  class ObservedEngine final : public consensus::testing::ForwardingEngine {
   public:
    ObservedEngine(std::unique_ptr<consensus::Engine> engine, Counts& counts)
        : ForwardingEngine(std::move(engine)), counts_(counts) {}

   private:
    void after(std::uint64_t /*now_ms*/, consensus::Update& update) override {
      const consensus::Status& before = status();
      const bool lacks_buffer =
          before.last_index > std::max(before.applied_index + batch_buffers, before.durable_index);
      if (update.install && lacks_buffer) ++counts_.installs_behind_batches;
      for (const consensus::Append& append : update.appends) {
        const bool is_no_op = append.entries.front().kind == consensus::EntryKind::no_op;
        if (is_no_op && append.first_index > inner().status().commit_index + batch_buffers)
          ++counts_.no_ops_without_buffer;
      }
    }

    Counts& counts_;
  };

  /// Compares the hard state at the first poll of a repair with that at the first poll after it.
  void observe_repair(SimulatedMembers& members, std::uint32_t member) {
    if (!members.is_up(member)) return;
    const consensus::NodeId node = member + 1;
    const bool is_repairing = !members.status(member);
    if (is_repairing == terms_before_repair_.contains(node)) return;
    MemoryDisk disk = members.at(member).disk().copy();  // A read of the real disk could trigger a scheduled fault.
    const HardState state = load_hard_state(disk, "/node").value();
    if (is_repairing) {
      terms_before_repair_[node] = state.term;
      return;
    }
    const consensus::Term term_before = terms_before_repair_.extract(node).mapped();
    // JournalRepair::note_term() stores a vote for the member itself.
    const bool has_noted_term = state.term > term_before && state.voted_for == cluster::stored_vote(node);
    if (state.snapshot_term > term_before)
      ++counts_.repairs_with_later_snapshot;
    else if (has_noted_term)
      ++counts_.repairs_with_later_batches;
  }

  std::map<consensus::NodeId, consensus::Term> terms_before_repair_;  // Of the members that are repairing.
  Counts counts_;
};

}  // namespace lockstep::testing
