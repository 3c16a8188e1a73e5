// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/crash_marker.hpp"

#include <sys/mman.h>

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <new>
#include <thread>
#include <utility>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"

namespace lockstep {
namespace {

constexpr std::uint64_t crash_markers_magic = 0x4d555243'4b434f4c;  // ASCII "LOCKCRUM"
constexpr std::uint32_t crash_markers_version = 4;
/// A handler is considered hung if this many consecutive save() calls (about one second) find it still running. save()
/// then marks the file as up to date, because no more handlers will run. Until then, the handler may just be slow, and
/// may still finish and reply.
constexpr std::uint64_t saves_before_hang = 100;

}  // namespace

struct CrashMarkers::File {
  std::uint64_t magic = crash_markers_magic;
  std::uint32_t version = crash_markers_version;
  std::uint32_t lags = 0;
  std::uint64_t executed_batch = 0;
  Crashes crashes[executors_limit] = {};  ///< Newest first.
  std::uint64_t padding[13] = {};
  CrashMarker slots[executors_limit] = {};
  SkippedCrash skipped[executors_limit] = {};  ///< Newest first.
};

class CrashMarkers::Store final : public CrashMarkerStore {
 public:
  Store(CrashMarkers live, CrashMarkers saved, bool executes)
      : live_(std::move(live)), saved_(std::move(saved)), executes_(executes) {
    save();
    for (CrashMarker& slot : live_.file().slots) slot.store = this;
  }
  Store(const Store&) = delete;
  Store& operator=(const Store&) = delete;
  ~Store() {
    save();
    saved_.file().lags = 0;
  }

  void save() override {
    while (is_saving_.test_and_set(std::memory_order_acquire)) std::this_thread::yield();  // Pairs with clear().
    // The file records whether its markers may lag behind the executors. They cannot lag if no more handlers will run,
    // because execution is disabled or a handler has crashed or hung.
    bool is_stopped = !executes_;
    for (std::uint32_t i = 0; i < executors_limit; ++i) {
      CrashMarker& saved = saved_.slots()[i];
      const std::uint64_t steps = saved.steps.load(std::memory_order_relaxed);
      copy_marker(live_.slots()[i], saved);
      const bool is_same_invocation = steps % 2 == 1 && steps == saved.steps.load(std::memory_order_relaxed);
      saves_in_invocation_[i] = is_same_invocation ? saves_in_invocation_[i] + 1 : 0;
      const bool hangs = saves_in_invocation_[i] >= saves_before_hang;
      is_stopped = is_stopped || saved.has_crashed != 0 || (hangs && saved.invocation.id.is_valid());
    }
    if (const std::uint32_t lags = is_stopped ? 0 : 1; saved_.file().lags != lags) saved_.file().lags = lags;
    is_saving_.clear(std::memory_order_release);
  }

 private:
  /// Copies the words that changed, so that an idle node dirties no page. If the executor is running, the copy may mix
  /// the fields of two invocations. That is harmless, because such a copy is only logged. Crashes are counted from the
  /// markers of crashed executors, which no longer change.
  __attribute__((no_sanitize("thread"))) static void copy_marker(const CrashMarker& from, CrashMarker& to) {
    using Word [[gnu::may_alias]] = std::uint64_t;
    const auto* const source = reinterpret_cast<const volatile Word*>(&from);
    auto* const target = reinterpret_cast<volatile Word*>(&to);
    for (std::size_t i = 0; i < offsetof(CrashMarker, store) / sizeof(Word); ++i)
      if (target[i] != source[i]) target[i] = source[i];
  }

  CrashMarkers live_;
  CrashMarkers saved_;
  bool executes_;
  std::uint64_t saves_in_invocation_[executors_limit] = {};
  std::atomic_flag is_saving_;
};

Result<void> CrashMarkers::detach(Disk& disk, const std::string& directory, bool executes) {
  const std::string path = directory + "/" + file_name;
  CrashMarkers saved(LOCKSTEP_TRY(disk.map_shared(path, sizeof(File))));
  void* const copy = ::mmap(nullptr, sizeof(File), PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
  if (copy == MAP_FAILED) return system_failure("allocate a copy of", path, errno);
  std::memcpy(copy, saved.memory_.get(), sizeof(File));
  if (::mremap(copy, sizeof(File), sizeof(File), MREMAP_MAYMOVE | MREMAP_FIXED, memory_.get()) == MAP_FAILED) {
    const int error = errno;
    ::munmap(copy, sizeof(File));
    return system_failure("remap", path, error);
  }
  store_ = std::make_shared<Store>(CrashMarkers(memory_), std::move(saved), executes);
  return {};
}

void CrashMarkers::assume_executed(std::uint64_t committed_batch) {
  if (file().lags != 0) file().executed_batch = std::max(file().executed_batch, committed_batch);
  file().lags = 0;
}

Result<CrashMarkers> CrashMarkers::open(Disk& disk, const std::string& directory) {
  static_assert(sizeof(File) == 33920 && offsetof(File, crashes) == 24 && offsetof(File, slots) == 7808);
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
  const bool has_crashed =
      std::ranges::any_of(file().slots, [](const CrashMarker& slot) { return slot.has_crashed != 0; });
  std::uint64_t next_batch = UINT64_MAX;
  for (CrashMarker& slot : file().slots) {
    if (slot.next_batch != 0) next_batch = std::min(next_batch, slot.next_batch);
    if (slot.has_crashed != 0 && slot.invocation.id.is_valid()) count_crash(slot);
    if (!has_crashed && slot.steps.load(std::memory_order_relaxed) % 2 == 1) interrupted_.push_back(slot.invocation);
    new (&slot) CrashMarker;
  }
  if (next_batch != UINT64_MAX) file().executed_batch = std::max(file().executed_batch, next_batch - 1);
}

CrashMarkers::File& CrashMarkers::file() const {
  return *std::launder(reinterpret_cast<File*>(memory_.get()));
}

CrashMarker* CrashMarkers::slots() {
  return file().slots;
}

/// Adds one to the count of the marker's invocation. A full table evicts its oldest entry.
void CrashMarkers::count_crash(const CrashMarker& crashed) {
  const InvocationInfo& invocation = crashed.invocation;
  auto* entry =
      std::ranges::find(file().crashes, invocation.id, [](const Crashes& each) { return each.invocation.id; });
  if (entry == std::end(file().crashes)) *--entry = {invocation, 0, crashed.string_key};
  ++entry->count;
  std::rotate(file().crashes, entry, entry + 1);
}

std::optional<CrashMarkers::Crashes> CrashMarkers::poison(std::span<const InvocationId> skipped) const {
  std::optional<Crashes> lowest;
  for (const Crashes& crashes : file().crashes) {
    if (crashes.count < crashes_before_halt || std::ranges::binary_search(skipped, crashes.invocation.id)) continue;
    if (!lowest || crashes.invocation.id < lowest->invocation.id) lowest = crashes;
  }
  return lowest;
}

std::span<const CrashMarkers::Crashes> CrashMarkers::crashes() const {
  return {file().crashes, std::ranges::find(file().crashes, 0U, &Crashes::count)};
}

std::span<const SkippedCrash> CrashMarkers::skipped() const {
  const auto is_unused = [](const SkippedCrash& each) { return !each.invocation.id.is_valid(); };
  return {file().skipped, std::ranges::find_if(file().skipped, is_unused)};
}

void CrashMarkers::add_skipped(const SkippedCrash& crash) {
  for (const SkippedCrash& known : skipped())
    if (known.invocation.id == crash.invocation.id) return;
  std::shift_right(std::begin(file().skipped), std::end(file().skipped), 1);
  file().skipped[0] = crash;
}

void CrashMarkers::forget_skipped() {
  std::ranges::fill(file().skipped, SkippedCrash{});
}

void CrashMarkers::forget(std::uint64_t last_batch) {
  const auto is_executed = [&](const Crashes& each) { return each.invocation.id.batch <= last_batch; };
  std::ranges::fill(std::ranges::remove_if(file().crashes, is_executed), Crashes{});
}

std::uint64_t CrashMarkers::executed_batch() const {
  return file().executed_batch;
}

void CrashMarkers::truncate(std::uint64_t last_batch) {
  file().executed_batch = std::min(file().executed_batch, last_batch);
}

}  // namespace lockstep
