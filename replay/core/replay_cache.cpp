// SPDX-License-Identifier: Apache-2.0
#include "replay/core/replay_cache.hpp"

#include <fmt/format.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cstdlib>
#include <filesystem>
#include <map>

#include "journal/format/hard_state.hpp"
#include "journal/format/hash_log.hpp"

namespace lockstep {
namespace {

namespace fs = std::filesystem;

constexpr std::uint64_t max_cache_bytes = 4ULL << 30U;
constexpr std::string_view directory_prefix = "cached-states-";

std::string cache_root;  // Empty while the cache is off.

/// Creates a directory for this user alone, because it will hold the application's data.
bool make_private_directory(const fs::path& path) {
  std::error_code ignored;
  fs::create_directories(path.parent_path(), ignored);
  ::mkdir(path.c_str(), 0700);
  struct stat found{};
  return ::stat(path.c_str(), &found) == 0 && S_ISDIR(found.st_mode) && found.st_uid == ::geteuid();
}

/// Returns false if `bytes` do not fit. The cache may take a tenth of the free disk space.
bool make_room_in_cache(std::uint64_t bytes) {
  std::multimap<fs::file_time_type, std::pair<fs::path, std::uint64_t>> files;
  std::uint64_t used = 0;
  std::error_code error;
  for (fs::recursive_directory_iterator each(cache_root, error), end; !error && each != end; each.increment(error)) {
    // The root may hold other files, even a node's snapshots.
    const std::string name = each->path().filename();
    if (each.depth() == 0 && !name.starts_with(directory_prefix)) each.disable_recursion_pending();
    if (each.depth() == 0 || !name.starts_with("snap-") || !each->is_regular_file(error)) continue;
    used += files.emplace(each->last_write_time(error), std::pair(each->path(), each->file_size(error)))->second.second;
  }
  const std::uint64_t budget = std::min(max_cache_bytes, (fs::space(cache_root, error).available + used) / 10);
  if (error || bytes > budget) return false;
  for (auto oldest = files.begin(); used + bytes > budget; ++oldest) {
    fs::remove(oldest->second.first, error);
    used -= oldest->second.second;
  }
  return true;
}

}  // namespace

void ReplayCache::enable() {
  const auto variable = [](const char* name) {
    return std::string(std::getenv(name) != nullptr ? std::getenv(name) : "");
  };
  if (std::getenv("LOCKSTEP_CACHE") != nullptr) {
    cache_root = variable("LOCKSTEP_CACHE");
  } else if (!variable("XDG_CACHE_HOME").empty()) {
    cache_root = variable("XDG_CACHE_HOME") + "/lockstep";
  } else if (!variable("HOME").empty()) {
    cache_root = fs::path(variable("HOME")) / ".cache" / "lockstep";
  }
}

std::optional<ReplayCache> ReplayCache::of(const DataDirectory& data) {
  if (cache_root.empty()) return std::nullopt;
  const auto state = load_hard_state(data.disk(), data.path());
  if (!state) return std::nullopt;
  return ReplayCache(data, fmt::format("{}/{}{}", cache_root, directory_prefix, state->cluster_id.hex()));
}

std::optional<ReplayStart> ReplayCache::find(std::uint64_t first, std::uint64_t last) const {
  Disk& disk = data_.disk();
  for (const std::uint64_t batch : list_snapshots(disk, path_).value_or(std::vector<std::uint64_t>())) {
    if (batch < first || batch > last) continue;
    const std::string file = path_ + "/" + snapshot_name(batch);
    auto start = start_from_snapshot(disk, file);
    if (!start || start->genesis != data_.release().genesis) continue;
    // Another member of the cluster may have recorded other hashes, or had other batches.
    const SnapshotHeader& header = start->snapshot->header();
    const auto recorded = read_hash_entries_from(disk, data_.path(), batch, 1);
    if (!recorded || recorded->empty() || recorded->front().index != header.index ||
        recorded->front().state_root != header.root || recorded->front().effects != header.effects ||
        recorded->front().chain != header.chain || !verify_snapshot(disk, file))
      continue;
    std::error_code ignored;
    fs::last_write_time(file, fs::file_time_type::clock::now(), ignored);
    return std::move(*start);
  }
  return std::nullopt;
}

void ReplayCache::add(std::uint64_t batch, std::uint64_t bytes,
                      const std::function<Result<void>(const std::string&)>& save) const {
  // Another process may be saving the same batch.
  const std::string own = fmt::format("{}/{}", path_, ::getpid());
  if (!make_private_directory(cache_root) || !make_private_directory(path_) || !make_room_in_cache(bytes) ||
      !make_private_directory(own))
    return;
  std::error_code ignored;
  if (save(own)) fs::rename(own + "/" + snapshot_name(batch), path_ + "/" + snapshot_name(batch), ignored);
  fs::remove_all(own, ignored);
}

}  // namespace lockstep
