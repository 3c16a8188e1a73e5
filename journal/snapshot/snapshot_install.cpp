// SPDX-License-Identifier: Apache-2.0
#include "journal/snapshot/snapshot_install.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>

#include "base/aligned_buffer.hpp"
#include "journal/disk/directory_lock.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/segment_file.hpp"
#include "journal/snapshot/snapshots.hpp"

namespace lockstep {
namespace {

constexpr const char* temporary_name = "install.tmp";

Result<InstallPage> read_page(Disk& disk, const std::string& path) {
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, path, OpenMode::read));
  InstallPage page;
  const auto got = LOCKSTEP_TRY(disk.read(file.id(), 0, std::as_writable_bytes(std::span(&page, 1))));
  if (got == sizeof page && page.magic == install_magic && page.version > install_version)
    return fail(ErrorCode::incompatible,
                fmt::format("{} was written by a newer version of lockstep; use that version", path));
  if (got != sizeof page || page.magic != install_magic || page.endian != endian_marker ||
      page.checksum != page_checksum(page))
    return fail(ErrorCode::corrupt,
                fmt::format("{}: this file, which describes a pending snapshot installation, is corrupt; replace "
                            "this member",
                            path));
  return page;
}

/// Replaces the journal with a fetched snapshot. Runs after commit_install() and is safe to repeat after a crash.
class Install {
 public:
  Install(Disk& disk, const std::string& directory, const InstallPage& page)
      : disk_(disk), directory_(directory), page_(page) {}

  Result<void> apply();

 private:
  [[nodiscard]] std::string path(const std::string& name) const { return directory_ + "/" + name; }
  Result<SnapshotHeader> publish_snapshot();
  Result<void> begin_journal(HardStateFile& state, const SnapshotHeader& header);
  Result<void> clean_up();

  Disk& disk_;
  const std::string& directory_;
  const InstallPage& page_;
};

Result<void> Install::apply() {
  auto state = LOCKSTEP_TRY(HardStateFile::open(disk_, directory_));
  LOCKSTEP_TRY(lock_with_retry(disk_, state.file(), directory_busy_message(directory_)));
  if (state.value().cluster_id != page_.cluster_id)
    return fail(ErrorCode::incompatible,
                fmt::format("{} belongs to a different cluster than the journal; remove it", path(install_name)));
  const bool named = state.value().snapshot_index == page_.index && state.value().snapshot_digest == page_.digest;
  if (!named) {
    auto header = LOCKSTEP_TRY(publish_snapshot());
    LOCKSTEP_TRY(begin_journal(state, header));
  }
  return clean_up();
}

/// Durably renames the fetched snapshot to its final name and checks it against the hashes in the `install` file.
Result<SnapshotHeader> Install::publish_snapshot() {
  const auto names = LOCKSTEP_TRY(disk_.list(directory_));
  const std::string named = path(snapshot_name(page_.index));
  if (std::ranges::contains(names, install_snapshot_name))
    LOCKSTEP_TRY(disk_.rename(path(install_snapshot_name), named));
  LOCKSTEP_TRY(disk_.sync_directory(directory_));
  const auto snapshot = LOCKSTEP_TRY(SnapshotReader::open(disk_, named));
  if (snapshot.digest() != page_.digest || snapshot.header().chain != page_.chain)
    return fail(ErrorCode::corrupt,
                fmt::format("cannot install snapshot {}: its hashes differ from those in the `install` file", named));
  return snapshot.header();
}

/// Creates a segment that continues from the snapshot, and records it in the hard state as the only segment. From then
/// on, the old segments are no longer part of the journal.
Result<void> Install::begin_journal(HardStateFile& state, const SnapshotHeader& header) {
  const auto files = LOCKSTEP_TRY(list_journal(disk_, directory_));
  for (const std::string& temporary_file : files.temporary)  // A crash during segment creation leaves such files.
    LOCKSTEP_TRY(disk_.remove(path(temporary_file)));
  HardState next = state.value();
  std::uint64_t last = std::max<std::uint64_t>(next.newest_segment_id, 1);
  if (!files.segments.empty()) last = std::max(last, files.segments.back());
  LOCKSTEP_TRY(make_sealed_start(disk_, directory_, header, next.replica_id, last + 1));
  next.oldest_segment_id = next.newest_segment_id = last + 1;
  next.snapshot_index = next.durable_index = page_.index;
  next.snapshot_chain = next.durable_chain = page_.chain;
  next.snapshot_digest = page_.digest;
  next.previous_snapshot_index = 0;
  next.config_index = page_.config_index;
  next.config_bytes = page_.config_bytes;
  std::memcpy(next.config, page_.config, sizeof next.config);
  put_start_hints(start_hints_of(state.value()), next);
  const auto base = LOCKSTEP_TRY(log_base_of(next));
  next.snapshot_term = base->term;
  if (next.recovery_target_index <= page_.index) {
    next.recovery_state = RecoveryState::normal;
    next.recovery_target_index = 0;
  }
  return state.store(next);
}

Result<void> Install::clean_up() {
  const auto others = LOCKSTEP_TRY(list_snapshots(disk_, directory_));
  for (const std::uint64_t index : others) {
    if (index == page_.index) continue;
    LOCKSTEP_TRY(disk_.remove(path(snapshot_name(index))));
  }
  LOCKSTEP_TRY(disk_.remove(path(install_name)));
  return disk_.sync_directory(directory_);
}

}  // namespace

Result<void> commit_install(Disk& disk, const std::string& directory, const ClusterId& cluster, const Digest& chain,
                            const Digest& digest, const LogBase& base) {
  HardState place;
  put_log_base(base, place);
  InstallPage page;
  page.cluster_id = cluster;
  page.index = base.index;
  page.chain = chain;
  page.digest = digest;
  page.config_index = place.config_index;
  page.config_bytes = place.config_bytes;
  std::memcpy(page.config, place.config, sizeof page.config);
  page.checksum = page_checksum(page);
  const std::string temporary = directory + "/" + temporary_name;
  static_cast<void>(disk.remove(temporary));
  auto file = LOCKSTEP_TRY(OwnedFile::open(disk, temporary, OpenMode::create_direct));
  AlignedBuffer bytes(sizeof page);
  std::memcpy(bytes.data(), &page, sizeof page);
  LOCKSTEP_TRY(disk.write(file.id(), 0, bytes.span()));
  LOCKSTEP_TRY(disk.sync(file.id()));
  file.close();
  // Make the snapshot's directory entry durable before creating the `install` file that refers to it.
  LOCKSTEP_TRY(disk.sync_directory(directory));
  LOCKSTEP_TRY(disk.rename(temporary, directory + "/" + install_name));
  return disk.sync_directory(directory);
}

Result<bool> apply_pending_install(Disk& disk, const std::string& directory) {
  const auto listing = disk.list(directory);
  if (!listing) return false;  // Recovery handles a missing directory.
  const auto has = [](const std::vector<std::string>& names, const char* name) {
    return std::ranges::contains(names, name);
  };
  if (!has(*listing, install_name) && !has(*listing, install_snapshot_name) && !has(*listing, temporary_name))
    return false;
  const auto lock = LOCKSTEP_TRY(DirectoryLock::take(disk, directory));
  const auto names = LOCKSTEP_TRY(disk.list(directory));
  const bool committed = has(names, install_name);
  if (committed) {
    const auto page = LOCKSTEP_TRY(read_page(disk, directory + "/" + install_name));
    LOCKSTEP_TRY(Install(disk, directory, page).apply());
  }
  for (const char* const name : {install_snapshot_name, temporary_name}) {
    if (!has(names, name) || (committed && name == install_snapshot_name)) continue;
    LOCKSTEP_TRY(disk.remove(directory + "/" + name));
  }
  return committed;
}

Result<void> make_sealed_start(Disk& disk, const std::string& directory, const SnapshotHeader& snapshot,
                               std::uint64_t replica_id, std::uint64_t segment_id) {
  SegmentHeader segment;
  segment.cluster_id = snapshot.cluster_id;
  segment.replica_id = replica_id;
  segment.segment_id = segment_id;
  segment.nonce = xxh3_64(object_bytes(snapshot.checksum));
  segment.segment_bytes = min_segment_bytes;
  segment.max_inflight = 1;
  segment.max_batch_bytes = batch_bytes_limit;
  segment.max_record_bytes = batch_bytes_limit;
  auto file = LOCKSTEP_TRY(make_segment(disk, directory, segment));
  SealBuilder seal;
  seal.start(segment, position_of(snapshot));
  const auto payload = seal.payload();
  BlockHeader block = control_header(BlockType::seal, segment, position_of(snapshot));
  block.file_offset = disk_block_bytes;
  block.block_no = 1;
  block.prev_block = segment.checksum;
  AlignedBuffer bytes(seal_block_bytes);
  build_block(block, payload, bytes.span());
  auto written = disk.write(file, disk_block_bytes, bytes.span());
  if (written) written = disk.sync(file);
  disk.close(file);
  return written;
}

}  // namespace lockstep
