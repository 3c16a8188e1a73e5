// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/crash_markers.hpp"

#include <algorithm>
#include <new>

#include "journal/disk/owned_file.hpp"

namespace lockstep {
namespace {

constexpr std::uint64_t crash_markers_magic = 0x4d555243'4b434f4c;  // ASCII "LOCKCRUM"
constexpr std::uint32_t crash_markers_version = 1;

}  // namespace

struct CrashMarkers::File {
  std::uint64_t magic = crash_markers_magic;
  std::uint32_t version = crash_markers_version;
  std::uint32_t zero = 0;
  Crashes crashes[7] = {};
  CrashMarker slots[executors_limit] = {};
};

Result<CrashMarkers> CrashMarkers::open(Disk& disk, const std::string& directory) {
  static_assert(sizeof(File) == 8320 && offsetof(File, crashes) == 16 && offsetof(File, slots) == 128);
  auto memory = LOCKSTEP_TRY(disk.map_shared(directory + "/" + file_name, sizeof(File)));
  CrashMarkers crash_markers(std::move(memory));
  crash_markers.initialize();
  return crash_markers;
}

Result<CrashMarkers> CrashMarkers::inspect(Disk& disk, const std::string& directory) {
  CrashMarkers crash_markers(std::shared_ptr<std::byte[]>(
      new (std::align_val_t{alignof(File)}) std::byte[sizeof(File)]{},
      [](std::byte* memory) { operator delete[](memory, std::align_val_t{alignof(File)}); }));
  const auto names = LOCKSTEP_TRY(disk.list(directory));
  if (std::ranges::find(names, file_name) != names.end()) {
    const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, directory + "/" + file_name, OpenMode::read));
    LOCKSTEP_TRY(disk.read(file.id(), 0, {crash_markers.memory_.get(), sizeof(File)}));
  }
  crash_markers.initialize();
  return crash_markers;
}

void CrashMarkers::initialize() {
  if (file().magic != crash_markers_magic || file().version != crash_markers_version) new (memory_.get()) File;
  count_crashes();
}

CrashMarkers::File& CrashMarkers::file() const {
  return *std::launder(reinterpret_cast<File*>(memory_.get()));
}

CrashMarker* CrashMarkers::slots() {
  return file().slots;
}

/// Counts one crash for each message that was running when the previous process died. This includes harmless messages
/// on other executors, but those are unlikely to be running in a second crash. A full table evicts its oldest entry.
void CrashMarkers::count_crashes() {
  for (CrashMarker& slot : file().slots) {
    const std::uint64_t seq = slot.seq.exchange(0, std::memory_order_relaxed);
    if (seq == 0) continue;
    auto* entry = std::ranges::find(file().crashes, seq, &Crashes::seq);
    if (entry == std::end(file().crashes)) *--entry = {seq, 0};
    ++entry->count;
    std::rotate(file().crashes, entry, entry + 1);
  }
}

std::optional<CrashMarkers::Crashes> CrashMarkers::poison(std::span<const std::uint64_t> skipped) const {
  std::optional<Crashes> lowest;
  for (const Crashes& crashes : file().crashes) {
    if (crashes.count < crashes_before_halt || std::ranges::binary_search(skipped, crashes.seq)) continue;
    if (!lowest || crashes.seq < lowest->seq) lowest = crashes;
  }
  return lowest;
}

void CrashMarkers::forget(std::uint64_t last_seq) {
  std::ranges::fill(std::ranges::remove_if(
                        file().crashes, [&](std::uint64_t seq) { return seq <= last_seq; }, &Crashes::seq),
                    Crashes{});
}

}  // namespace lockstep
