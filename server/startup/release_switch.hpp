// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Selects the state and the release with which a node starts. An executable runs only the batches of its own release.
///
/// An upgrade takes effect when its activate record is committed in the journal. All other results of the upgrade can
/// be recomputed. If the new release has no usable snapshot, it migrates the last state of the old release. If that
/// state is missing too, the old release replays up to the activate record and saves the state. Blocking; for startup
/// only.

#include "journal/format/hard_state.hpp"
#include "replay/core/releases.hpp"
#include "replay/core/replay_start.hpp"
#include "runtime/perimeter/client_sockets.hpp"
#include "server/config/config.hpp"

namespace lockstep {

/// Passes data between Node::open() and its caller when the process changes from one release's executable to another.
struct ReleaseHandover {
  /// Input: the migrated state, if it has not been saved in the data directory. Its journal position is that of the
  /// committed record that activates the new release.
  std::optional<SnapshotReader> state = {};
  std::int64_t frozen_at_ns = 0;            ///< Input: monotonic time at which this node paused writes, or 0.
  std::vector<ClientSockets> clients = {};  ///< Input: the previous release's sockets, per client I/O thread.
  /// Output: the release that must open the directory instead, or 0. Set only if Node::open() fails.
  std::uint32_t needed_release = 0;
  bool is_same_program = false;  ///< Output: this executable can run `needed_release`, so call Node::open() again.
};

/// What a start does with the state from which its replay would begin.
enum class StateUse { load, await_verdict, stay_fenced };

class ReleaseSwitch {
 public:
  /// All arguments must outlive this object.
  ReleaseSwitch(Disk& disk, const NodeConfig& config, const Application& application, ReleaseHandover& handover)
      : disk_(disk), config_(config), application_(application), handover_(handover) {}

  /// Returns the state from which replay starts, and migrates it first if necessary. If the data directory needs the
  /// executable of another release, fails without changing the directory. A fenced member loads no state, so it
  /// always runs the newest release. Prefers the snapshot of batch `saved_index`, unless that is 0.
  [[nodiscard]] Result<ReplayStart> choose_start(StateUse use, std::uint64_t saved_index);
  /// Call with the result of choose_start(). If replay starts right after an upgrade, records in the hard state that
  /// the new release has begun.
  [[nodiscard]] Result<void> record_start(const ReplayStart& start, HardStateFile& hard_state) const;
  /// Fails unless this process is the executable of `release`.
  [[nodiscard]] Result<void> require(const Release& release);
  /// Call when replay reaches the upgrade that ends this release. Records the upgrade's batch in the hard state, and
  /// returns an error that tells the caller to run the next release.
  [[nodiscard]] Error leave(const Activation& activation, HardStateFile& hard_state);

  /// Returns true if replay starts from a state that the previous release handed over in memory during an upgrade.
  [[nodiscard]] bool is_handed_over() const { return is_handed_over_; }
  /// Returns true if the journal already holds an upgrade to a later release. This release then only replays the
  /// journal up to that upgrade, and does not serve clients.
  [[nodiscard]] bool is_superseded() const { return is_superseded_; }

 private:
  [[nodiscard]] Result<ReplayStart> take_handover();
  [[nodiscard]] Result<ReplayStart> resume_upgrade(ReplayStart stored);
  [[nodiscard]] Result<ReplayStart> migrate(const Release& release, SnapshotReader& frozen);
  [[nodiscard]] Error ask_for(std::uint32_t release, const std::string& reason);

  Disk& disk_;
  const NodeConfig& config_;
  const Application& application_;
  ReleaseHandover& handover_;
  bool is_handed_over_ = false;
  bool is_migrated_ = false;
  bool is_superseded_ = false;
};

/// Records in the hard state of a stopped node that batch `index`, which activates a new release, is committed.
[[nodiscard]] Result<void> note_activation(Disk& disk, const std::string& directory, std::uint64_t index);

/// Records in the hard state that `snapshot` is the first snapshot of a new release, and that this build runs that
/// release. The snapshot file must already have its final name.
[[nodiscard]] Result<void> record_activation_snapshot(HardStateFile& hard_state, const SnapshotReader& snapshot,
                                                      std::uint64_t term);

/// Returns a sentence that tells the operator how to upgrade. It is appended to errors about a changed program.
[[nodiscard]] std::string upgrade_advice(const NodeConfig& config);

}  // namespace lockstep
