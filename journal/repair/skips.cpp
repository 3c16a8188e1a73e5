// SPDX-License-Identifier: Apache-2.0
#include "journal/repair/skips.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "journal/disk/directory_lock.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/read/reader.hpp"

namespace lockstep {
namespace {

constexpr std::string_view skip_file_prefix = "skip-";

/// Information from the journal that skip_offline() needs to validate a request to skip a message.
struct SkipContext {
  bool has_batch = false;
  std::uint64_t snapshot_index = 0;
};

Result<SkipContext> read_skip_context(Disk& disk, const std::string& directory, const InvocationId& id) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory, 0));
  SkipContext found;
  found.snapshot_index = reader.hard_state().snapshot_index;
  for (;;) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch) break;
    found.has_batch = found.has_batch || batch->header->index == id.batch;
  }
  return found;
}

/// Returns the last batch that has a recorded state hash, or 0.
Result<std::uint64_t> last_hashed_batch(Disk& disk, const std::string& directory) {
  const auto unknown = [](const std::string& reason) {
    return fail(ErrorCode::incomplete,
                reason + "; cannot determine which batches were executed; start the node once to rebuild the hash log");
  };
  if (!LOCKSTEP_TRY(has_hash_log(disk, directory)))
    return unknown(fmt::format("{} has no {}", directory, hash_log_name));
  const auto roots = LOCKSTEP_TRY(read_hash_log(disk, directory));
  if (roots.torn_bytes != 0) return unknown(describe_torn(roots, directory));
  return roots.entries.empty() ? 0 : roots.entries.back().index;
}

Result<void> check_skippable(Disk& disk, const std::string& directory, const InvocationId& id, CrashHistory history,
                             const SkipContext& found) {
  if (!found.has_batch)
    return fail(ErrorCode::usage,
                fmt::format("{}: the journal does not contain batch {}; run `lockstep journal info` to see its range",
                            directory, id.batch));
  if (const Skips skips = LOCKSTEP_TRY(read_skips(disk, directory, true)); std::ranges::binary_search(skips.all, id))
    return fail(ErrorCode::usage, fmt::format("{}: invocation {} is already skipped", directory, id.text()));
  const std::uint64_t hashed = LOCKSTEP_TRY(last_hashed_batch(disk, directory));
  history.executed_batch = std::max({history.executed_batch, found.snapshot_index, hashed});
  return history.require_skippable(directory, id);
}

}  // namespace

Result<void> CrashHistory::require_skippable(const std::string& directory, const InvocationId& id) const {
  if (has_executed(id))
    return fail(ErrorCode::usage,
                fmt::format("{}: invocation {} was executed earlier, so it cannot be skipped; restart the node "
                            "with a build that does not crash on this invocation",
                            directory, id.text()));
  if (poison == id) return {};
  return fail(ErrorCode::usage,
              fmt::format("{}: no repeated crash is recorded for invocation {}; {}", directory, id.text(),
                          poison ? fmt::format("the node crashed twice on {}, which can be skipped", poison->text())
                                 : "an invocation can be skipped only after it has crashed the node twice"));
}

Result<Skips> read_skips(Disk& disk, const std::string& directory, bool force_scan) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory, 0));
  Skips skips{.first_batch = reader.position().index + 1};
  const auto names = LOCKSTEP_TRY(disk.list(directory));
  for (const std::string_view name : names) {
    if (!name.starts_with(skip_file_prefix)) continue;
    const auto id = InvocationId::parse(name.substr(skip_file_prefix.size()));
    if (id && id->batch >= skips.first_batch) skips.unrecorded.push_back(*id);
  }
  skips.all = skips.unrecorded;
  if (!force_scan && skips.all.empty() && (reader.hard_state().flags & hard_state_has_skips) == 0) return skips;
  for (;;) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch) break;
    if (!is_skip(*batch)) continue;
    const auto id = skipped_by(*batch);
    if (!id)
      return fail(ErrorCode::incompatible,
                  fmt::format("{}: the skip record at seq {} has an unsupported format; use the version that wrote it",
                              directory, batch->header->first_seq));
    skips.all.push_back(*id);
    std::erase(skips.unrecorded, *id);
  }
  std::ranges::sort(skips.all);
  skips.all.erase(std::ranges::unique(skips.all).begin(), skips.all.end());
  return skips;
}

Result<void> store_skip(Disk& disk, const std::string& directory, const InvocationId& id) {
  const std::string path = fmt::format("{}/{}{}", directory, skip_file_prefix, id.text());
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, path, OpenMode::append));
  LOCKSTEP_TRY(disk.sync(file.id()));
  return disk.sync_directory(directory);
}

Result<void> skip_offline(Disk& disk, const std::string& directory, const InvocationId& id,
                          const CrashHistory& history) {
  LOCKSTEP_TRY(require_journal(disk, directory));
  const auto lock = LOCKSTEP_TRY(DirectoryLock::take(disk, directory));
  const auto state = LOCKSTEP_TRY(load_hard_state(disk, directory));
  if (state.is_member())
    return fail(ErrorCode::usage,
                fmt::format("{} belongs to member {} of a cluster; start the members and run "
                            "`lockstep skip {} --admin ADDRESS` with the admin address of a halted member",
                            directory, state.node_id(), id.text()));
  const SkipContext found = LOCKSTEP_TRY(read_skip_context(disk, directory, id));
  LOCKSTEP_TRY(check_skippable(disk, directory, id, history, found));
  return store_skip(disk, directory, id);
}

}  // namespace lockstep
