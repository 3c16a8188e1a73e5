// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/crash_marker.hpp"

#include <sys/mman.h>

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <new>
#include <thread>
#include <tuple>
#include <utility>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"

namespace lockstep {
namespace {

constexpr std::uint64_t crash_markers_magic = 0x4d555243'4b434f4c;  // ASCII "LOCKCRUM"
constexpr std::uint64_t crash_markers_version = 5;

std::size_t marker_file_bytes(std::uint32_t shards) {
  static_assert(sizeof(Counter) == 8);
  return CrashMarkers::loads_offset + shards * sizeof(Counter);
}

/// Copies an object that another thread may be writing, as the reader of a seqlock does.
__attribute__((noinline, no_sanitize("thread"))) InvocationInfo copy_unsynchronized(const InvocationInfo& invocation) {
  InvocationInfo copy;
  const auto* const from = reinterpret_cast<const volatile unsigned char*>(&invocation);
  auto* const to = reinterpret_cast<unsigned char*>(&copy);
  for (std::size_t i = 0; i < sizeof copy; ++i) to[i] = from[i];
  return copy;
}

}  // namespace

std::optional<RunningInvocation> CrashMarker::running() const {
  const std::uint64_t before = steps.load(std::memory_order_acquire);  // Both loads pair with step().
  if (before % 2 == 0) return std::nullopt;
  const InvocationInfo copy = copy_unsynchronized(invocation);
  if (steps.load(std::memory_order_relaxed) != before) return std::nullopt;
  return RunningInvocation{before, copy};
}

struct CrashMarkers::File {
  std::uint64_t magic = crash_markers_magic;
  std::uint64_t version = crash_markers_version;
  std::uint64_t executed_batch = 0;
  std::uint64_t padding[13] = {};
  CrashMarker slots[executors_limit] = {};
};

class CrashMarkers::Store final : public CrashMarkerStore {
 public:
  Store(CrashMarkers live, CrashMarkers saved) : live_(std::move(live)), saved_(std::move(saved)) {
    save();
    for (CrashMarker& slot : live_.file().slots) slot.store = this;
  }
  Store(const Store&) = delete;
  Store& operator=(const Store&) = delete;
  ~Store() { save(); }

  void save() override {
    while (is_saving_.test_and_set(std::memory_order_acquire)) std::this_thread::yield();  // Pairs with clear().
    for (std::uint32_t i = 0; i < executors_limit; ++i) copy_marker(live_.slots()[i], saved_.slots()[i]);
    for (std::uint32_t shard = 0; shard < live_.shards_; ++shard) {
      const std::uint64_t load = live_.shard_loads()[shard].value();
      if (Counter& saved = saved_.shard_loads()[shard]; saved.value() != load) saved.set(load);
    }
    is_saving_.clear(std::memory_order_release);
  }

 private:
  /// Copies the words that changed, so that an idle node dirties no page. If the executor is running, the copy may mix
  /// the fields of two invocations. That is harmless, because such a copy is only logged.
  __attribute__((no_sanitize("thread"))) static void copy_marker(const CrashMarker& from, CrashMarker& to) {
    using Word [[gnu::may_alias]] = std::uint64_t;
    const auto* const source = reinterpret_cast<const volatile Word*>(&from);
    auto* const target = reinterpret_cast<volatile Word*>(&to);
    for (std::size_t i = 0; i < offsetof(CrashMarker, store) / sizeof(Word); ++i)
      if (target[i] != source[i]) target[i] = source[i];
  }

  CrashMarkers live_;
  CrashMarkers saved_;
  std::atomic_flag is_saving_;
};

Result<void> CrashMarkers::detach(Disk& disk, const std::string& directory) {
  const std::string path = directory + "/" + file_name;
  const std::size_t bytes = marker_file_bytes(shards_);
  CrashMarkers saved(LOCKSTEP_TRY(disk.map_shared(path, bytes)), shards_);
  void* const copy = ::mmap(nullptr, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
  if (copy == MAP_FAILED) return system_failure("allocate a copy of", path, errno);
  std::memcpy(copy, saved.memory_.get(), bytes);
  if (::mremap(copy, bytes, bytes, MREMAP_MAYMOVE | MREMAP_FIXED, memory_.get()) == MAP_FAILED) {
    const int error = errno;
    ::munmap(copy, bytes);
    return system_failure("remap", path, error);
  }
  store_ = std::make_shared<Store>(CrashMarkers(memory_, shards_), std::move(saved));
  return {};
}

Result<CrashMarkers> CrashMarkers::open(Disk& disk, const std::string& directory, std::uint32_t shards) {
  static_assert(sizeof(File) == loads_offset && offsetof(File, executed_batch) == 16 && offsetof(File, slots) == 128);
  const std::string path = directory + "/" + file_name;
  // A file of version 0.4.0 has no loads, and map_shared() would reset it because of its size.
  if (const auto old = OwnedFile::open(disk, path, OpenMode::write_direct);
      old && disk.size(old->id()).value_or(0) == loads_offset)
    LOCKSTEP_TRY(disk.truncate(old->id(), marker_file_bytes(shards)));
  auto memory = LOCKSTEP_TRY(disk.map_shared(path, marker_file_bytes(shards)));
  CrashMarkers crash_markers(std::move(memory), shards);
  crash_markers.initialize();
  return crash_markers;
}

std::vector<std::uint64_t> CrashMarkers::read_shard_loads(Disk& disk, const std::string& directory,
                                                          std::uint32_t shards) {
  std::vector<std::uint64_t> loads(shards);
  if (const auto file = OwnedFile::open(disk, directory + "/" + file_name, OpenMode::read))
    std::ignore = disk.read(file->id(), loads_offset, std::as_writable_bytes(std::span(loads)));
  return loads;
}

void CrashMarkers::initialize() {
  if (file().magic != crash_markers_magic || file().version != crash_markers_version) new (memory_.get()) File;
  const bool has_crashed =
      std::ranges::any_of(file().slots, [](const CrashMarker& slot) { return slot.has_crashed != 0; });
  std::uint64_t next_batch = UINT64_MAX;
  for (CrashMarker& slot : file().slots) {
    if (slot.next_batch != 0) next_batch = std::min(next_batch, slot.next_batch);
    const bool was_in_handler = slot.steps.load(std::memory_order_relaxed) % 2 == 1 && !slot.is_paused();
    if (!has_crashed && was_in_handler) interrupted_.push_back(slot.invocation);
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

std::span<Counter> CrashMarkers::shard_loads() {
  return {reinterpret_cast<Counter*>(memory_.get() + loads_offset), shards_};
}

std::uint64_t CrashMarkers::executed_batch() const {
  return file().executed_batch;
}

void CrashMarkers::truncate(std::uint64_t last_batch) {
  file().executed_batch = std::min(file().executed_batch, last_batch);
}

}  // namespace lockstep
