// SPDX-License-Identifier: Apache-2.0
#include "replay/core/bundle.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <filesystem>
#include <map>
#include <ranges>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/disk/file_contents.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/repair/slice.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "replay/core/breaks.hpp"
#include "replay/core/data_directory.hpp"
#include "runtime/storage/kept_objects.hpp"

namespace lockstep {
namespace {

constexpr std::string_view bundle_prefix = "bundle-";

/// Names the directory that holds the diagnostic files for a divergence detected after `batch`, as in
/// "bundle-812-node2".
std::string bundle_name(std::uint64_t batch, std::uint64_t node) {
  return fmt::format("{}{}-node{}", bundle_prefix, batch, node);
}

/// Returns the paths of the divergence bundles in a data directory, keyed by batch. Ignores archives such as
/// "bundle-8-node2.tar".
Result<std::multimap<std::uint64_t, std::string>> list_bundles(Disk& disk, const std::string& data) {
  const auto names = LOCKSTEP_TRY(disk.list(data));
  std::multimap<std::uint64_t, std::string> bundles;
  const auto node = LOCKSTEP_TRY(load_hard_state(disk, data)).node_id();
  for (const std::string& name : names) {
    if (!name.starts_with(bundle_prefix)) continue;
    const std::string rest = name.substr(bundle_prefix.size());
    const auto batch = parse_decimal<std::uint64_t>(rest.substr(0, rest.find('-')));
    if (batch && name == bundle_name(*batch, node)) bundles.emplace(*batch, data + "/" + name);
  }
  return bundles;
}

/// Fails unless the free space is at least twice `bytes` plus a reserve. After a divergence, all members save their
/// diagnostic files at the same time, so filling the disk could stop the whole cluster.
Result<void> require_free_space(const std::string& data, std::uint64_t bytes) {
  constexpr std::uint64_t reserve_bytes = 256U << 20U;
  const std::uint64_t needed = 2 * bytes + reserve_bytes;
  std::error_code error;
  const std::uint64_t available = std::filesystem::space(data, error).available;
  if (error) return system_failure("read the free space of", data, error.value());
  if (available >= needed) return {};
  return fail(ErrorCode::full, fmt::format("{} has less than {} MiB free", data, needed >> 20U));
}

/// Returns the total size of the segments after a snapshot, or of all segments if `snapshot` is 0.
Result<std::uint64_t> journal_bytes_after(Disk& disk, const std::string& data, std::uint64_t snapshot) {
  std::vector<std::uint64_t> segments = LOCKSTEP_TRY(list_journal(disk, data)).segments;
  if (snapshot != 0) {
    const auto reader = LOCKSTEP_TRY(read_snapshot_summary(disk, data + "/" + snapshot_name(snapshot)));
    segments = LOCKSTEP_TRY(segments_after_snapshot(disk, data, reader.header));
  }
  std::uint64_t total = 0;
  for (const std::uint64_t id : segments) {
    std::error_code error;
    const std::uint64_t bytes = std::filesystem::file_size(data + "/" + segment_name(id), error);
    if (!error) total += bytes;
  }
  return total;
}

/// Hard-links a file into the directory `request.to`, or copies it if linking fails. `other_bytes` is the size of
/// the other files that will be saved there, for the free-space check.
Result<void> link_file(Disk& disk, const SliceRequest& request, const std::string& name, std::uint64_t other_bytes) {
  const std::string source = request.from + "/" + name;
  std::error_code error;
  std::filesystem::create_hard_link(source, request.to + "/" + name, error);
  if (!error) return {};
  const std::uint64_t bytes = std::filesystem::file_size(source, error);
  if (error) return system_failure("read the size of", source, error.value());
  LOCKSTEP_TRY(require_free_space(request.from, bytes + other_bytes));
  return copy_file(disk, source, request.to, name);
}

Result<Slice> cut_bundle(Disk& disk, SliceRequest request, std::uint64_t batch, std::uint64_t last_batch,
                         std::uint64_t evidence_bytes) {
  const auto source = LOCKSTEP_TRY(DataDirectory::open(disk, request.from));
  // Start from a snapshot that predates the divergence. The snapshot named in the hard state qualifies, because a
  // member records it there only after the majority has confirmed its hashes.
  const std::uint64_t agreed = LOCKSTEP_TRY(load_hard_state(disk, request.from)).snapshot_index;
  std::uint64_t start = source.first().batch;
  for (const Position& snapshot : source.snapshots())
    if (snapshot.batch <= agreed && snapshot.batch < batch) start = snapshot.batch;
  const std::uint64_t bytes = LOCKSTEP_TRY(journal_bytes_after(disk, request.from, start)) + evidence_bytes;
  LOCKSTEP_TRY(require_free_space(request.from, bytes));
  request.last_seq = LOCKSTEP_TRY(source.after_batch(std::min(last_batch, source.last().batch))).seq;
  const auto link_snapshot = [&]() -> Result<std::uint64_t> {
    LOCKSTEP_TRY(link_file(disk, request, snapshot_name(start), bytes));
    return start;
  };
  if (start != 0) request.write_snapshot = link_snapshot;
  request.add_files = [&](const JournalPosition& before, const JournalPosition& last) {
    HistoryFile content = read_history_file(disk, request.from).value_or(HistoryFile{});
    content.breaks = find_breaks(source, before.index + 1, last.index).value_or(content.breaks);
    return write_history_file(disk, request.to, content);
  };
  return cut_slice(disk, request);
}

Result<void> write_evidence_file(Disk& disk, const std::string& bundle, const Evidence& evidence) {
  LOCKSTEP_TRY(disk.make_directory(bundle));
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, evidence_path(bundle), OpenMode::append));
  LOCKSTEP_TRY(disk.write(file.id(), 0, evidence.bytes()));
  LOCKSTEP_TRY(disk.sync(file.id()));
  return disk.sync_directory(bundle);
}

Result<Evidence> load_evidence(Disk& disk, const std::string& path) {
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, path, OpenMode::read));
  const std::uint64_t size = LOCKSTEP_TRY(disk.size(file.id()));
  if (size > max_evidence_file_bytes)
    return fail(ErrorCode::corrupt, "the file is too large to be part of a divergence bundle");
  std::vector<std::byte> bytes(size);
  LOCKSTEP_TRY(disk.read(file.id(), 0, bytes));
  return Evidence::decode(std::move(bytes));
}

Result<std::optional<Evidence>> read_evidence_file(Disk& disk, const std::string& bundle) {
  const std::string path = evidence_path(bundle);
  if (std::error_code error; !std::filesystem::exists(path, error) && !error) return std::nullopt;
  auto evidence = load_evidence(disk, path);
  if (evidence) return std::move(*evidence);
  return fail(
      evidence.error().code,
      fmt::format(
          "cannot read {}: {}; copy the bundle again, or remove this file to use only the bundle's journal and hashes",
          path, evidence.error().message));
}

}  // namespace

std::optional<std::string> newest_bundle(const std::string& data) {
  PosixDisk disk;
  const auto bundles = list_bundles(disk, data);
  if (!bundles || bundles->empty()) return std::nullopt;
  return bundles->rbegin()->second;
}

std::vector<std::string> bundles_in(const std::string& directory) {
  if (std::error_code error; std::filesystem::exists(evidence_path(directory), error)) return {directory};

  PosixDisk disk;
  const auto bundles = list_bundles(disk, directory);
  if (!bundles) return {};
  return *bundles | std::views::values | std::ranges::to<std::vector>();
}

Result<std::string> save_bundle(const std::string& data, std::uint64_t batch, const Evidence& evidence) {
  PosixDisk disk;
  std::string path = data + "/" + bundle_name(batch, evidence.header().node);
  const std::string unfinished = data + "/unfinished-bundle";
  std::error_code ignored;  // If a removal fails, the later step that needs the name reports the error.
  std::filesystem::remove_all(unfinished, ignored);
  for (auto older = LOCKSTEP_TRY(list_bundles(disk, data)); older.size() > 1; older.erase(older.begin()))
    std::filesystem::remove_all(older.begin()->second, ignored);
  LOCKSTEP_TRY(require_free_space(data, evidence.bytes().size()));
  const auto kept = LOCKSTEP_TRY(list_kept_objects(disk, data));
  const std::uint64_t last_batch = std::max(evidence.header().last_batch, kept.empty() ? 0 : kept.back());
  auto slice = cut_bundle(disk, {.from = data, .to = unfinished}, batch, last_batch, evidence.bytes().size());
  LOCKSTEP_TRY(write_evidence_file(disk, unfinished, evidence));
  if (slice && std::ranges::binary_search(kept, last_batch)) {
    const auto linked = link_file(disk, {.from = data, .to = unfinished}, kept_objects_name(last_batch), 0);
    if (!linked) slice = std::unexpected(linked.error());
  }
  std::filesystem::remove_all(path, ignored);
  LOCKSTEP_TRY(disk.rename(unfinished, path));
  LOCKSTEP_TRY(disk.sync_directory(data));
  if (!slice) return std::unexpected(slice.error());
  return path;
}

Result<std::string> save_journal_bundle(const std::string& data, std::uint64_t batch) {
  PosixDisk disk;
  std::string path = data + "/" + bundle_name(batch, LOCKSTEP_TRY(load_hard_state(disk, data)).node_id());
  if (disk.list(path)) return path;
  const std::string unfinished = data + "/unfinished-bundle";
  std::error_code ignored;  // The next step reports a directory that remains.
  std::filesystem::remove_all(unfinished, ignored);
  LOCKSTEP_TRY(cut_bundle(disk, {.from = data, .to = unfinished}, batch, UINT64_MAX, 0));
  LOCKSTEP_TRY(disk.rename(unfinished, path));
  LOCKSTEP_TRY(disk.sync_directory(data));
  return path;
}

Result<std::optional<Evidence>> read_bundle_evidence(const std::string& directory, std::uint64_t batch) {
  PosixDisk disk;
  const auto bundles = LOCKSTEP_TRY(list_bundles(disk, directory));
  for (const auto& [detected, bundle] : bundles) {
    auto evidence = LOCKSTEP_TRY(read_evidence_file(disk, bundle));
    if (evidence && evidence->header().last_batch >= batch) return evidence;
  }
  return read_evidence_file(disk, directory);
}

}  // namespace lockstep
