// SPDX-License-Identifier: Apache-2.0
#include "journal/repair/skips.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <iterator>
#include <map>
#include <utility>

#include "journal/disk/directory_lock.hpp"
#include "journal/disk/disk.hpp"
#include "journal/disk/replace_file.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/read/reader.hpp"

namespace lockstep {
namespace {

constexpr std::string_view skip_file_prefix = "skip-";

std::string skip_file_name(const Skip& skip) {
  return fmt::format("{}{}-{:016x}", skip_file_prefix, skip.invocation.text(), xxh3_64(skip.bytes()));
}

bool is_skip_file(const std::string& name) {
  return name.starts_with(skip_file_prefix) && !name.ends_with(".tmp");
}

/// Returns the content of each `skip-*` file, by path. lockstep 0.2 wrote empty files, named after the invocation.
Result<std::map<std::string, Skip>> read_skip_files(Disk& disk, const std::string& directory) {
  std::map<std::string, Skip> skips;
  const auto names = LOCKSTEP_TRY(disk.list(directory));
  for (const std::string& name : names) {
    if (!is_skip_file(name)) continue;
    const std::string path = directory + "/" + name;
    if (const auto id = InvocationId::parse(std::string_view(name).substr(skip_file_prefix.size()))) {
      skips[path] = {*id};
      continue;
    }
    const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, path, OpenMode::read));
    std::byte content[sizeof(Skip) + 1];
    const std::size_t bytes = LOCKSTEP_TRY(disk.read(file.id(), 0, content));
    const auto skip = Skip::decode({content, bytes});
    if (!skip || name != skip_file_name(*skip))
      return fail(ErrorCode::corrupt,
                  path + " is corrupt; copy it from another member, or delete it if the journal has its skip record");
    skips[path] = *skip;
  }
  return skips;
}

/// Returns the chain hash of a batch, or nullopt if the journal does not have that batch.
Result<std::optional<Digest>> find_chain(Disk& disk, const std::string& directory, std::uint64_t index) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory, 0));
  if (index <= reader.position().index) return std::nullopt;
  auto from_index = LOCKSTEP_TRY(JournalReader::open(disk, directory, index));
  const auto batch = LOCKSTEP_TRY(from_index.next());
  return batch && batch->header->index == index ? std::optional(batch->header->chain) : std::nullopt;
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

Result<void> require_unseen(Disk& disk, const std::string& directory, const HardState& state, const InvocationId& id,
                            const CrashEvidence& evidence) {
  if (state.is_member())
    return needs_confirmation(id, fmt::format("{} belongs to member {} of a cluster, and the other members can be "
                                              "asked only with --admin and the address of a halted member",
                                              directory, state.node_id()));
  if (id.batch <= LOCKSTEP_TRY(last_hashed_batch(disk, directory)))
    return needs_confirmation(id, "the batch was executed earlier");
  if (!evidence.halted_at) return needs_confirmation(id, "no repeated crash is recorded for it");
  if (id.batch < evidence.first_unseen) return needs_confirmation(id, "the node may have finished the batch earlier");
  return {};
}

}  // namespace

std::optional<InvocationId> unbanned_by(const RecordView& record) {
  if (record.header->kind != RecordKind::unban || record.payload.size() != sizeof(InvocationId)) return std::nullopt;
  return *reinterpret_cast<const InvocationId*>(record.payload.data());
}

Result<std::uint64_t> first_skipped_batch(Disk& disk, const std::string& directory) {
  const auto oldest = LOCKSTEP_TRY(JournalReader::open(disk, directory, 0));
  const auto files = LOCKSTEP_TRY(read_skip_files(disk, directory));
  const std::uint64_t recorded_batch = start_hints_of(oldest.hard_state()).recorded_skips.last_batch;
  std::uint64_t first = UINT64_MAX;
  for (const auto& [path, skip] : files)
    if (skip.end_batch() > oldest.position().index && skip.invocation.batch > recorded_batch)
      first = std::min(first, skip.invocation.batch);
  return first;
}

Result<Skips> read_skips(Disk& disk, const std::string& directory, bool force_scan, std::uint64_t from_index) {
  const auto oldest = LOCKSTEP_TRY(JournalReader::open(disk, directory, 0));
  Skips skips{.first_batch = oldest.position().index + 1};
  const auto files = LOCKSTEP_TRY(read_skip_files(disk, directory));
  for (const auto& [path, skip] : files)
    if (skip.end_batch() >= skips.first_batch) skips.unrecorded.push_back(skip);
  skips.all = skips.unrecorded;
  std::erase_if(skips.unrecorded, [&](const Skip& skip) { return skip.invocation.batch < from_index; });
  if (from_index != 0)
    std::ranges::copy_if(start_hints_of(oldest.hard_state()).recorded_skips.unbanned,
                         std::back_inserter(skips.unbanned), &InvocationId::is_valid);
  if (!force_scan && skips.all.empty() && (oldest.hard_state().flags & hard_state_has_skips) == 0) return skips;

  std::map<std::uint64_t, Skip> records;
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory, from_index));
  for (;;) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch) break;
    for (RecordCursor cursor(batch->payload); const auto record = cursor.next();)
      if (const auto id = unbanned_by(*record)) skips.unbanned.push_back(*id);
    if (!is_skip(*batch)) continue;
    const auto skip = skipped_by(*batch);
    if (!skip)
      return fail(ErrorCode::incompatible,
                  fmt::format("{}: the skip record at seq {} has an unsupported format; use the version that wrote it",
                              directory, batch->header->first_seq));
    records[batch->header->index] = *skip;
  }

  for (const auto& [index, skip] : records) {
    const bool has_file = std::ranges::count(skips.all, skip) != 0;
    // A later leader may still replace a record that has not committed.
    if (!has_file && oldest.hard_state().is_member() && index > reader.commit_index()) continue;
    if (!has_file) skips.all.push_back(skip);
    std::erase(skips.unrecorded, skip);
  }
  std::ranges::sort(skips.all, {}, [](const Skip& skip) { return std::pair(skip.invocation, xxh3_64(skip.bytes())); });
  return skips;
}

Result<std::vector<CommittedVerdict>> read_verdicts(Disk& disk, const std::string& directory, std::uint64_t after,
                                                    std::uint64_t last) {
  std::vector<CommittedVerdict> verdicts;
  after = std::max(after, LOCKSTEP_TRY(JournalReader::open(disk, directory, 0)).position().index);
  if (after >= last) return verdicts;

  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory, after + 1));
  for (;;) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch || batch->header->index > last) return verdicts;
    if (is_verdict(*batch)) verdicts.push_back({batch->header->index, skipped_by(*batch)});
  }
}

Result<std::uint64_t> find_last_batch(Disk& disk, const std::string& directory, std::uint64_t from_index) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory, from_index));
  for (;;) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch) return reader.position().index;
  }
}

Result<HistoryBreak> break_over(Disk& disk, const std::string& directory, std::uint64_t first, std::uint64_t last) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory, first));
  const auto batch = LOCKSTEP_TRY(reader.next());
  if (!batch || batch->header->index != first)
    return fail(ErrorCode::incomplete, fmt::format("{}: the journal does not contain batch {}", directory, first));
  return HistoryBreak{first - 1, batch->header->first_seq - 1, last};
}

Result<std::vector<HistoryBreak>> read_skip_breaks(Disk& disk, const std::string& directory) {
  const auto files = LOCKSTEP_TRY(read_skip_files(disk, directory));
  std::vector<HistoryBreak> breaks;
  for (const auto& [path, skip] : files)
    if (skip.history_break.exists()) breaks.push_back(skip.history_break);

  std::ranges::sort(breaks, {}, &HistoryBreak::last_batch);
  return breaks;
}

Result<std::uint64_t> hash_skip_files(Disk& disk, const std::string& directory) {
  std::uint64_t hash = 0;
  const auto names = LOCKSTEP_TRY(disk.list(directory));
  for (const std::string& name : names)
    if (is_skip_file(name)) hash ^= xxh3_64(std::as_bytes(std::span(name)));
  return hash;
}

Result<void> store_skip(Disk& disk, const std::string& directory, const Skip& skip) {
  return replace_file(disk, directory, skip_file_name(skip), skip.bytes());
}

Result<void> remove_foreign_skips(Disk& disk, const std::string& directory, std::uint64_t from_index) {
  const auto files = LOCKSTEP_TRY(read_skip_files(disk, directory));
  for (const auto& [path, skip] : files) {
    const auto oldest = LOCKSTEP_TRY(JournalReader::open(disk, directory, 0));
    if (skip.invocation.batch <= oldest.position().index || skip.invocation.batch < from_index) continue;
    const auto chain = LOCKSTEP_TRY(find_chain(disk, directory, skip.invocation.batch));
    if (chain && (skip.chain == *chain || skip.chain == Digest{})) continue;
    LOCKSTEP_TRY(disk.remove(path));
    LOCKSTEP_TRY(disk.sync_directory(directory));
  }
  return {};
}

Result<Skip> skip_offline(Disk& disk, const std::string& directory, const InvocationId& id,
                          const CrashEvidence& evidence, bool is_confirmed,
                          const std::function<void(const HistoryBreak&)>& on_break) {
  LOCKSTEP_TRY(require_journal(disk, directory));
  const auto lock = LOCKSTEP_TRY(DirectoryLock::take(disk, directory));
  const auto state = LOCKSTEP_TRY(load_hard_state(disk, directory));
  const auto chain = LOCKSTEP_TRY(find_chain(disk, directory, id.batch));
  if (!chain)
    return fail(ErrorCode::usage,
                fmt::format("{}: the journal does not contain batch {}; run `lockstep info` to see its range",
                            directory, id.batch));

  const bool has_proposal = evidence.proposal.invocation == id;
  const auto is_same = [&](const Skip& skip) {
    return has_proposal ? skip.names(id, evidence.proposal.delivery) : skip.invocation == id;
  };
  const Skips skips = LOCKSTEP_TRY(read_skips(disk, directory, true));
  if (std::ranges::any_of(skips.all, is_same))
    return fail(ErrorCode::usage, fmt::format("{}: invocation {} is already skipped", directory, id.text()));
  if (id.batch <= state.snapshot_index)
    return fail(ErrorCode::usage, fmt::format("{}: invocation {} was executed before the snapshot from which the node "
                                              "starts; to remove its results, use `restore --without`",
                                              directory, id.text()));
  // Members may halt at different invocations.
  if (!state.is_member() && evidence.halted_at && evidence.halted_at != id)
    return fail(ErrorCode::usage, fmt::format("{}: no crash is recorded for invocation {}; the node has halted at {}",
                                              directory, id.text(), evidence.halted_at->text()));

  const std::uint64_t last_batch = LOCKSTEP_TRY(find_last_batch(disk, directory, id.batch));
  const Result<void> unseen = require_unseen(disk, directory, state, id, evidence);
  HistoryBreak needed_break;
  if (!unseen) {
    const std::uint64_t break_end = std::max(last_batch, state.confirmed_break.last_batch + 1);
    needed_break = LOCKSTEP_TRY(break_over(disk, directory, id.batch, break_end));
    if (on_break) on_break(needed_break);
    if (!is_confirmed) return std::unexpected(unseen.error());
  }

  if (state.is_member()) return Skip{id, *chain};

  Skip skip = has_proposal ? evidence.proposal : Skip{id, *chain};
  unseen ? skip.extend_to(last_batch) : skip.narrow();
  skip.history_break = needed_break;
  LOCKSTEP_TRY(store_skip(disk, directory, skip));
  return skip;
}

std::unexpected<Error> needs_confirmation(const InvocationId& id, const std::string& reason) {
  return fail(ErrorCode::usage,
              fmt::format("clients may have seen results of batch {}: {}; skipping invocation {} could change those "
                          "and all later results; start a build that does not crash, or pass --confirm",
                          id.batch, reason, id.text()));
}

}  // namespace lockstep
