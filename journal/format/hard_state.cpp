// SPDX-License-Identifier: Apache-2.0
#include "journal/format/hard_state.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>

#include "journal/format/block.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/format.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

constexpr std::uint64_t copy_offsets[2] = {0, hard_state_second_copy};
constexpr std::size_t start_hints_offset = sizeof(HardState::config) - sizeof(StartHints);

Digest checksum_of(HardState state) {
  state.copy = 0;
  return xxh3_128(std::as_bytes(std::span(&state, 1)).subspan(sizeof(Digest)));
}

Result<void> write_copy(Disk& disk, FileId file, HardState state, std::uint16_t copy, AlignedBuffer& sector) {
  state.copy = copy;
  std::memcpy(sector.data(), &state, sizeof state);
  LOCKSTEP_TRY(disk.write(file, copy_offsets[copy], sector.span()));
  return disk.sync(file);
}

Result<void> write_copies(Disk& disk, FileId file, const HardState& state, AlignedBuffer& sector) {
  for (std::uint16_t copy = 0; copy < 2; ++copy) LOCKSTEP_TRY(write_copy(disk, file, state, copy, sector));
  return {};
}

/// Returns which of the two on-disk copies, if any, differs from `value` after an interrupted write or corruption.
std::optional<std::uint16_t> find_lagging_copy(Disk& disk, FileId file, HardState value, AlignedBuffer& sector) {
  for (std::uint16_t copy = 0; copy < 2; ++copy) {
    value.copy = copy;
    const auto got = disk.read(file, copy_offsets[copy], sector.span());
    if (!got || *got != sizeof value || std::memcmp(sector.data(), &value, sizeof value) != 0) return copy;
  }
  return std::nullopt;
}

bool is_newer(const HardState& state) {
  return state.version != journal_version || (state.flags & ~hard_state_known_flags) != 0 ||
         state.founder_id >= std::size(state.acknowledged) || !all_zero(std::as_bytes(std::span(state.zero0))) ||
         !all_zero(std::as_bytes(std::span(state.zero2)));
}

/// A standalone node has no vote to keep, and begins again with term 1 if it founds a cluster with its copies.
void assert_transition(const HardState& from, const HardState& to) {
  LOCKSTEP_ASSERT(to.cluster_id == from.cluster_id && to.replica_id == from.replica_id,
                  "a directory must keep its identity");
  LOCKSTEP_ASSERT(to.incarnation >= from.incarnation, "the number of starts must not decrease");
  if (!from.is_member()) return;

  LOCKSTEP_ASSERT(to.term >= from.term, "a member's term must not decrease");
  LOCKSTEP_ASSERT(to.term > from.term || from.voted_for == 0 || to.voted_for == from.voted_for,
                  "a member must keep its vote until the next term");
}

}  // namespace

Result<HardState> read_hard_state(Disk& disk, FileId file, const std::string& path) {
  const auto bytes = LOCKSTEP_TRY(disk.size(file));
  if (bytes != hard_state_file_bytes)
    return fail(ErrorCode::corrupt,
                fmt::format("{} has {} bytes instead of {}; {}", path, bytes, hard_state_file_bytes, restore_advice));
  std::optional<HardState> copies[2];
  AlignedBuffer sector(disk_block_bytes);
  for (std::uint16_t copy = 0; copy < 2; ++copy) {
    const auto got = disk.read(file, copy_offsets[copy], sector.span());
    if (!got || *got != sizeof(HardState)) continue;
    HardState state;
    std::memcpy(&state, sector.data(), sizeof state);
    if (state.magic != hard_state_magic || state.copy != copy || state.checksum != checksum_of(state)) continue;
    if (state.version < journal_version)
      return fail(ErrorCode::incompatible,
                  fmt::format("{} has journal format {}, but this program reads only format {}; use the program that "
                              "wrote it, or start with an empty directory",
                              path, state.version, journal_version));
    if (is_newer(state))
      return fail(ErrorCode::incompatible, fmt::format("{} was written by a newer version of lockstep", path));
    copies[copy] = state;
  }
  if (!copies[0] && !copies[1])
    return fail(ErrorCode::corrupt, fmt::format("both copies in {} are corrupt; {}", path, restore_advice));
  if (!copies[0] || !copies[1]) return copies[0] ? *copies[0] : *copies[1];
  const HardState& first = *copies[0];
  const HardState& second = *copies[1];
  if (first.sequence == second.sequence) {
    if (first.checksum == second.checksum) return first;
  } else {
    const HardState& newer = first.sequence > second.sequence ? first : second;
    const HardState& older = first.sequence > second.sequence ? second : first;
    if (newer.sequence == older.sequence + 1 && newer.parent == older.checksum) return newer;
  }
  return fail(ErrorCode::corrupt, fmt::format("the copies in {} contradict each other (sequences {} and {}); {}", path,
                                              first.sequence, second.sequence, restore_advice));
}

Result<HardState> load_hard_state(Disk& disk, const std::string& directory) {
  const std::string path = directory + "/" + hard_state_name;
  auto file = disk.open(path, OpenMode::read);
  if (!file) {
    auto exists = require_journal(disk, directory);
    return std::unexpected(exists ? file.error() : exists.error());
  }
  auto state = read_hard_state(disk, *file, path);
  // A concurrent update can make the two on-disk copies appear inconsistent, so retry once.
  if (!state && state.error().code == ErrorCode::corrupt) state = read_hard_state(disk, *file, path);
  disk.close(*file);
  return state;
}

Result<void> HardStateFile::create(Disk& disk, const std::string& directory, HardState first) {
  const std::string path = directory + "/" + hard_state_name;
  const std::string temporary = path + ".tmp";
  auto file = LOCKSTEP_TRY(disk.open(temporary, OpenMode::create_direct));
  first.sequence = 1;
  first.checksum = checksum_of(first);
  AlignedBuffer sector(disk_block_bytes);
  Result<void> result = disk.allocate(file, hard_state_file_bytes);
  if (result) result = write_copies(disk, file, first, sector);
  disk.close(file);
  if (result) result = disk.rename(temporary, path);
  if (!result) static_cast<void>(disk.remove(temporary));
  if (result) result = disk.sync_directory(directory);
  return result;
}

Result<HardStateFile> HardStateFile::open(Disk& disk, const std::string& directory) {
  const std::string path = directory + "/" + hard_state_name;
  auto file = LOCKSTEP_TRY(disk.open(path, OpenMode::write_direct));
  HardStateFile opened(disk, file);
  // Sync before reading, so that the node never acts on a value that a power cut could still undo.
  LOCKSTEP_TRY(disk.sync(file));
  auto value = LOCKSTEP_TRY(read_hard_state(disk, file, path));
  opened.value_ = value;
  opened.lagging_copy_ = find_lagging_copy(disk, file, value, opened.sector_);
  return opened;
}

Result<void> HardStateFile::store(HardState next) {
  assert_transition(value_, next);

  // Repair the stale copy first, so that a crash cannot leave both copies invalid or more than one update apart.
  if (lagging_copy_) LOCKSTEP_TRY(write_copy(*disk_, file_.id(), value_, *lagging_copy_, sector_));
  lagging_copy_.reset();
  next.sequence = value_.sequence + 1;
  next.parent = value_.checksum;
  next.copy = 0;
  next.checksum = checksum_of(next);
  LOCKSTEP_TRY(write_copies(*disk_, file_.id(), next, sector_));
  value_ = next;
  return {};
}

void put_log_base(const LogBase& base, HardState& state) {
  LOCKSTEP_ASSERT(base.members.size() <= log_base_members_bytes, "membership must fit in the hard state");
  const LogBaseHead head{base.index, base.term};
  const StartHints hints = start_hints_of(state);
  std::ranges::fill(state.config, std::uint8_t{0});
  state.config_index = base.members_index;
  state.config_bytes = static_cast<std::uint32_t>(sizeof head + base.members.size());
  std::memcpy(state.config, &head, sizeof head);
  if (!base.members.empty()) std::memcpy(state.config + sizeof head, base.members.data(), base.members.size());
  put_start_hints(hints, state);
}

Result<std::optional<LogBase>> log_base_of(const HardState& state) {
  if (state.config_bytes == 0) return std::nullopt;
  LogBaseHead head;
  if (state.config_bytes < sizeof head || state.config_bytes > sizeof state.config)
    return fail(ErrorCode::corrupt, "the log compaction point in the hard state has an invalid length");
  std::memcpy(&head, state.config, sizeof head);
  if (head.index == 0 || head.term == 0 || state.config_index == 0 || state.config_index > head.index)
    return fail(ErrorCode::corrupt, "the log compaction point in the hard state has an invalid index or term");
  const auto members = std::as_bytes(std::span(state.config)).subspan(sizeof head, state.config_bytes - sizeof head);
  return LogBase{head.index, head.term, state.config_index, {members.begin(), members.end()}};
}

StartHints start_hints_of(const HardState& state) {
  StartHints hints;
  if (state.config_bytes <= start_hints_offset) std::memcpy(&hints, state.config + start_hints_offset, sizeof hints);
  return hints;
}

void put_start_hints(const StartHints& hints, HardState& state) {
  if (state.config_bytes <= start_hints_offset) std::memcpy(state.config + start_hints_offset, &hints, sizeof hints);
}

void put_recorded_skips(const RecordedSkips& skips, HardState& state) {
  put_start_hints({start_hints_of(state).snapshot_members, skips}, state);
}

void put_snapshot_members(const LogBase& newest, HardState& state) {
  SnapshotMembers stored;
  if (newest.members.size() <= stored.members.size()) {
    stored = {newest.index, newest.members_index, newest.members.size()};
    std::ranges::copy(newest.members, stored.members.begin());
  }
  put_start_hints({stored, start_hints_of(state).recorded_skips}, state);
}

std::optional<LogBase> snapshot_base_of(const HardState& state) {
  const SnapshotMembers stored = start_hints_of(state).snapshot_members;
  const bool is_current = stored.snapshot_index != 0 && stored.snapshot_index == state.snapshot_index;
  if (!is_current || stored.members_bytes > stored.members.size()) return std::nullopt;
  const auto members = std::span(stored.members).first(stored.members_bytes);
  return LogBase{state.snapshot_index, state.snapshot_term, stored.members_index, {members.begin(), members.end()}};
}

}  // namespace lockstep
