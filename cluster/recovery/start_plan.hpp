// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Decides what a start does. A start reads the facts, asks plan_start() for one step, and runs that step. A step that
/// only changes the directory is followed by another round, so a crash between two steps needs no rule of its own.
///
/// The table is in start_plan.cpp. server/recovery/node_recovery.cpp runs its steps, and `recover --data` prints them.

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "base/error.hpp"
#include "cluster/recovery/member_state.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/hard_state.hpp"
#include "runtime/crash/crash_record.hpp"

namespace lockstep {

/// What only a scan of the journal and the snapshots shows.
struct JournalFacts {
  bool has_gaps = false;       ///< Acknowledged batches are missing or corrupt.
  bool has_start = true;       ///< A usable snapshot, or batch 1, precedes the batches.
  bool is_superseded = false;  ///< The journal has an upgrade from this release, which only replays up to it.
};

struct StartFacts {
  bool is_configured_as_member = false;
  bool is_member = false;      ///< According to the hard state. False for a new directory.
  bool is_last_build = false;  ///< This build was the last to execute the journal.
  bool is_upgrading = false;   ///< No listed snapshot follows the newest upgrade.
  bool has_pending_install = false;
  std::uint64_t snapshot_batch = 0;  ///< Of the listed snapshot.
  cluster::MemberState member = {};
  CrashRecord crash_record = {};
  std::optional<JournalFacts> journal = {};  ///< Unknown until the step `recover_journal` has run.
  HistoryBreak pending_break = {};           ///< The result of find_pending_break().
};

enum class StartStep : std::uint8_t {
  // Another step follows these.
  install_snapshot,
  load_fetched_state,
  resume_own_state,
  enter_epoch,
  recover_journal,
  found_cluster,
  leave_cluster,
  // These end the start.
  refuse_removed,
  repair,
  stay_fenced,
  halt,
  await_verdict,
  retry_replay,
  serve,
};

struct StartPlan {
  StartStep step = StartStep::serve;
  std::string_view name;  ///< An identifier, such as "stay_fenced".
  std::string_view text;  ///< Completes the sentence "The next start ...".
};

/// Reads the small files of a directory, which need not exist. `build` is that of the node, and `conditions` are those
/// of CrashFile::Start, if they are known. Writes nothing. Blocking.
[[nodiscard]] Result<StartFacts> read_start_facts(Disk& disk, const std::string& directory, const LastBuild::Id& build,
                                                  std::optional<std::uint64_t> conditions);

/// Returns the first row of the table that applies. Pure.
[[nodiscard]] StartPlan plan_start(const StartFacts& facts);

}  // namespace lockstep
