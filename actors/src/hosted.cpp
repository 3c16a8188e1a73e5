// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <cfenv>
#include <exception>
#include <new>
#include <utility>

#include "actors/src/memory/quarantine.hpp"
#include "actors/src/trap_landing.hpp"
#include "base/text.hpp"
#include "lockstep/detail/actor_header.hpp"
#include "lockstep/detail/hosted_type.hpp"
#include "lockstep/detail/saved_errno.hpp"
#include "lockstep/detail/uninterruptible.hpp"

namespace lockstep::detail {
namespace {

/// Hides code that only some nodes run from the handler or query around it.
class HiddenFromHandler {
 public:
  HiddenFromHandler() {
    std::fegetenv(&floating_point_);
    std::fesetenv(FE_DFL_ENV);
    errno = 0;
    clear_trap();
  }
  ~HiddenFromHandler() {
    std::fesetenv(&floating_point_);
    first_trap = trap_;
    TrapLanding::set(landing_);
  }
  HiddenFromHandler(const HiddenFromHandler&) = delete;
  HiddenFromHandler& operator=(const HiddenFromHandler&) = delete;

 private:
  SavedErrno errno_;
  std::fenv_t floating_point_{};
  TrapError trap_ = first_trap;
  sigjmp_buf* landing_ = TrapLanding::current;
};

bool is_out_of_memory(const std::exception& error) {
  return dynamic_cast<const std::bad_alloc*>(&error) != nullptr &&
         dynamic_cast<const std::bad_array_new_length*>(&error) == nullptr;
}

/// Runs a part of a rebuild. Returns how it has failed, or an empty string.
std::string failure_of(const auto& code) {
  try {
    static_cast<void>(run_with_landing(code));
  } catch (const std::exception& error) {
    LOCKSTEP_ASSERT(!is_out_of_memory(error), "the host must have enough memory to rebuild a hosted object");
    return fmt::format("threw an exception: {:.256}", error.what());
  } catch (...) {
    note_trap(TrapKind::exception, "");
  }
  if (pending_trap() == TrapKind::none) return {};
  return fmt::format("trapped with {}{}{}", trap_name(pending_trap()), *first_trap.what == 0 ? "" : ": ",
                     first_trap.what);
}

/// Lets containers read an image while this object exists.
class ReadOnlyImage final : ArenaOwner {
 public:
  explicit ReadOnlyImage(std::span<const std::byte> image) : pages_(image.size() / page_bytes + 1) {
    arena_.attach(*this, {{const_cast<std::byte*>(image.data()), image.size()}, &sum_, pages_.data()});
    current_.emplace(arena_);
  }

 private:
  ArenaMemory grow(std::uint32_t, std::uint64_t) override {
    LOCKSTEP_ASSERT(false, "the constructor of a hosted object must run in a sealed arena");
    return {};
  }

  HashSum sum_ = 0;
  std::vector<PageHash> pages_;
  Arena arena_{UndoLog::min_budget_bytes, /*is_preallocated=*/false};
  std::optional<CurrentArena> current_;
};

/// Constructs an object, repeats its changes, and compares each step with the original run.
class Rebuilder {
 public:
  Rebuilder(LiveObject& live, const std::byte* field) : live_(live), field_(field) {}

  /// Returns the first difference. Leaves no object if the constructor fails.
  std::optional<Rebuild::Difference> run() {
    // A change that traps has interrupted the object. The next attempt stops before that change.
    while (construct() && !repeat_changes()) continue;
    return first_;
  }

 private:
  bool construct() {
    clear_trap();
    std::string failure = has_origin_ ? live_.load(live_.origin->image) : failure_of([this] { load_saved_form(); });
    if (failure.empty()) return true;

    live_.discard();
    // Only the default saved form may be one that the constructor rejects.
    if (log_.version != 0) note({.what = std::move(failure)});
    return false;
  }

  void load_saved_form() {
    live_.construct(field_);
    const bool follows_exact_save = live_.type.save_mode == SaveMode::exact && log_.count == 0 && log_.checksum != 0;
    if (follows_exact_save && live_.type.exact_checksum(live_.object) != log_.checksum)
      note({.what = "gave another checksum than the object had at its save, so that save is not exact"});
  }

  /// Returns false if a change has trapped.
  bool repeat_changes() {
    version_ = log_.version - log_.count;
    if (version_ >= last_version_) return true;

    latest_.what = failure_of([this] { log_.for_each([this](const StoredChange& stored) { repeat(stored); }); });
    if (latest_.what.empty()) return true;
    note(latest_);
    last_version_ = std::max<std::uint64_t>(version_, 1) - 1;
    return false;
  }

  void repeat(const StoredChange& stored) {
    if (version_ == last_version_) return;
    version_ += 1;
    if (has_origin_ && version_ <= live_.origin->version) return;

    require(stored.kind() < live_.type.changes.size(), "a stored change has an invalid kind");
    latest_.seq = stored.seq;
    latest_.change = &live_.type.changes[stored.kind()];
    std::atomic_signal_fence(std::memory_order_seq_cst);  // A null dereference can end the change.
    if (live_.type.commit != nullptr) live_.type.commit(live_.object);
    const std::uint64_t checksum = live_.type.repeat(live_.object, stored);

    const bool is_equal =
        version_ == log_.version ? checksum == log_.checksum : StoredChange::shorten(checksum) == stored.checksum;
    if (!is_equal) note({latest_.seq, latest_.change, latest_.change->difference_text()});
  }

  void note(Rebuild::Difference difference) {
    if (!first_) first_ = std::move(difference);
  }

  LiveObject& live_;
  const std::byte* const field_;
  const ChangeLog& log_ = live_.type.log_in(field_);
  const bool has_origin_ = live_.origin != nullptr && live_.origin->version >= log_.version - log_.count;
  std::uint64_t version_ = 0;  // After the running change.
  std::uint64_t last_version_ = log_.version;
  Rebuild::Difference latest_;
  std::optional<Rebuild::Difference> first_;
};

}  // namespace

std::string run_hidden(const std::function<void()>& code) {
  const HiddenFromHandler hidden;
  return failure_of(code);
}

void ChangeLog::restart() {
  *this = {.full_chunks = {}, .last_chunk = {}, .version = version + 1};
}

std::string_view ChangeType::name() const {
  constexpr std::string_view prefix = "C = ";
  std::string_view text = printed_type;
  text.remove_prefix(text.find(prefix) + prefix.size());
  text.remove_suffix(1);
  return text;
}

const char* ChangeType::difference_text() const {
  return hashes_result ? "gave another result or checksum" : "gave another checksum";
}

std::uint64_t HostedField::arena_offset() const {
  return sizeof(ArenaHeader) + sizeof(ActorHeader) + offset;
}

std::uint64_t HostedType::exact_checksum(const void* object) const {
  return save_mode == SaveMode::exact ? xxh3_64_of(checksum(object), 0) | 1U : 0;
}

std::uint64_t HostedType::repeat(void* object, const StoredChange& stored) const {
  std::fesetenv(FE_DFL_ENV);
  errno = 0;
  return changes[stored.kind()].apply(object, stored.change().data());
}

/// A save costs about as much as a few changes for each element of the saved form. It therefore waits until the changes
/// are several times as large as that form.
bool HostedType::is_due(const ChangeLog& log, std::uint64_t arena_bytes) const {
  constexpr std::uint64_t change_bytes_per_saved_byte = 6;
  constexpr std::uint64_t min_count = 256;
  constexpr std::uint64_t min_bytes_of_few_changes = 1U << 20U;
  const std::uint64_t bytes = log.bytes >> log.failed_saves;
  const std::uint64_t count = std::uint64_t{log.count} >> log.failed_saves;
  if (bytes >= arena_bytes / saved_forms_per_arena / 2) return true;
  if (changes_per_save != 0) return count >= changes_per_save;
  return bytes >= change_bytes_per_saved_byte * log.saved_bytes &&
         (count >= min_count || bytes >= min_bytes_of_few_changes);
}

[[gnu::cold]] std::uint64_t HostedType::digest_of_changes() const {
  std::vector<std::uint64_t> digests;
  for (const ChangeType& change : changes)
    digests.push_back(change.table == nullptr ? change.message_type : StateDescriptor(change.table().types()).digest());
  return xxh3_64(std::as_bytes(std::span(digests))) | 1U;
}

std::string Rebuild::Difference::text() const {
  if (change == nullptr) return "the constructor " + what;
  return fmt::format("the change {} of seq {} {}", change->name(), seq, what);
}

void LiveObject::construct(const std::byte* field) {
  discard();
  const SealedArena sealed;
  errno = 0;
  object = type.construct(field);
  cause = Rebuild::Cause::undo;
}

std::string LiveObject::load(std::span<const std::byte> image) {
  const ReadOnlyImage readable(image);
  return run_hidden([&] { construct(&image[offset]); });
}

void LiveObject::interrupt() {
  version = no_version;
  if (object != nullptr) cause = Rebuild::Cause::interruption;
  any_was_interrupted.store(true, std::memory_order_relaxed);
}

void LiveObject::restart_from(std::unique_ptr<SideSave> save) {
  discard();
  origin = std::move(save);
  cause = Rebuild::Cause::load;
}

void LiveObject::undo_to(std::uint64_t wanted) {
  if (version == wanted || version == no_version || committed_version != wanted) return;

  const SealedArena sealed;
  const std::string failure = run_hidden([this] {
    type.undo(object);
    require(type.checksum(object) == committed_checksum, "undo() must restore the checksum");
  });
  version = failure.empty() ? wanted : no_version;
  if (!failure.empty()) cause = Rebuild::Cause::failed_undo;
}

void LiveObject::discard() noexcept {
  version = committed_version = no_version;
  if (object == nullptr) return;
  const HiddenFromHandler hidden;
  static_cast<void>(run_with_landing([this] { type.destroy(std::exchange(object, nullptr)); }));
}

[[gnu::always_inline]] inline LiveObject& LiveObjects::find_or_add(const HostedType& type, const std::byte* field) {
  const Arena& arena = Arena::current();
  const std::uint64_t offset = arena.offset_of(field);
  const LiveObjects* const objects = arena.owner().objects;
  if (objects != nullptr && arena.index() < objects->by_arena_.size()) {
    for (LiveObject* live = objects->by_arena_[arena.index()].get(); live != nullptr; live = live->next.get())
      if (live->offset == offset && &live->type == &type) return *live;
  }
  return add(type, offset);
}

[[gnu::noinline]] LiveObject& LiveObjects::add(const HostedType& type, std::uint64_t offset) {
  const Arena& arena = Arena::current();
  LiveObjects* const objects = arena.owner().objects;
  require(objects != nullptr, "a hosted object exists only in a handler or a query; in migrate(), call assign()");
  require(offset != UINT64_MAX, "a Hosted must be a field of the actor that is running or being read");
  const SavedErrno saved;
  const Uninterruptible section;
  if (arena.index() >= objects->by_arena_.size()) objects->by_arena_.resize(std::size_t{arena.index()} + 1);
  std::unique_ptr<LiveObject>& first = objects->by_arena_[arena.index()];
  auto added = std::make_unique<LiveObject>(type, offset);
  added->next = std::move(first);
  first = std::move(added);
  if (objects->observer_ != nullptr) objects->observer_->count_object(1);
  return *first;
}

LiveObject& LiveObjects::entry(const HostedType& type, const std::byte* field) {
  return find_or_add(type, field);
}

[[gnu::always_inline]] inline LiveObject& LiveObjects::use(const HostedType& type, const std::byte* field) {
  LiveObject& live = find_or_add(type, field);
  const Arena& arena = Arena::current_unchecked();
  const LiveObjects& objects = *arena.owner().objects;
  const std::uint64_t invocation = objects.invocation();
  if (!arena.is_in_query()) {
    if (objects.checks_uses_) [[unlikely]]
      objects.observer_->before_use();
    live.handled_in = invocation;
  }
  live.used_in = invocation;
  live.estimated_ns = type.log_in(field).rebuild_ns();
  return live;
}

LiveObject& LiveObjects::current(const HostedType& type, const std::byte* field) {
  LiveObject& live = use(type, field);
  if (live.version != type.log_in(field).version) [[unlikely]]
    Arena::current().owner().objects->rebuild(live, field);
  return live;
}

void LiveObjects::reload(const HostedType& type, const std::byte* field) {
  if (Arena::current().owner().objects == nullptr) return;

  // The constructor must read the same bytes as in a later rebuild. In a quarantine, the noted ranges may have moved.
  if (Quarantine::of(Arena::current()) == nullptr) Arena::current().clear_noted_padding();

  LiveObject& live = use(type, field);
  try {
    live.construct(field);
  } catch (const std::exception& error) {
    static constinit thread_local std::array<char, TrapReport::max_what_bytes> text{};
    format_c_string(text, "{}", error.what());
    if (!is_out_of_memory(error)) note_trap(TrapKind::exception, text.data());
    throw;
  } catch (...) {
    note_trap(TrapKind::exception, "the constructor of a hosted object has failed");
    throw;
  }
  live.version = type.log_in(field).version;
}

[[gnu::noinline]] void LiveObjects::rebuild(LiveObject& live, const std::byte* field) const {
  const ChangeLog& log = live.type.log_in(field);
  // The very first construction is the handler's own code, so that a crash in it can be skipped.
  if (log.version != 0 || live.cause != Rebuild::Cause::load) {
    const HiddenFromHandler hidden;
    const SealedArena sealed;
    Rebuild rebuild{address_of_actor(Arena::current()), live, live.cause, log.count};
    if (observer_ != nullptr) observer_->before_rebuild(rebuild);
    rebuild.difference = Rebuilder(live, field).run();
    if (observer_ != nullptr) observer_->after_rebuild(rebuild);
  }
  if (live.object == nullptr) {
    require(log.version == 0, "the constructor of a hosted object has failed on a stored saved form");
    const TrapKind earlier_trap = pending_trap();
    const int earlier_errno = errno;
    live.construct(field);
    errno = earlier_errno;                       // On another node, a query may have constructed the object.
    if (pending_trap() != earlier_trap) return;  // The constructor may have caught a TrapError.
  }
  live.version = log.version;
}

LiveObject* LiveObjects::find(std::uint32_t index, std::uint64_t offset) const {
  LiveObject* live = index < by_arena_.size() ? by_arena_[index].get() : nullptr;
  while (live != nullptr && live->offset != offset) live = live->next.get();
  return live;
}

bool LiveObjects::is_save_requested(std::uint32_t index, std::uint64_t offset) const {
  const LiveObject* const live = find(index, offset);
  return live != nullptr && live->save_requested_in == invocation();
}

void LiveObjects::interrupt(const Arena& handle) {
  if (LiveObjects* const objects = handle.live_objects())
    objects->for_each_used(handle.index(), [](LiveObject& live) { live.interrupt(); });
}

void LiveObjects::replace_by_last(std::uint32_t index, std::uint32_t last) {
  for (const LiveObject* live = by_arena_[index].get(); live != nullptr; live = live->next.get())
    if (observer_ != nullptr) observer_->count_object(-1);
  by_arena_[index].reset();
  if (last < by_arena_.size()) std::swap(by_arena_[index], by_arena_[last]);
}

[[gnu::flatten]] RunningChange::RunningChange(const HostedType& type, std::byte* field,
                                              std::span<const std::byte> change)
    : live_(LiveObjects::current(type, field)), log_(type.log_in(field)), change_(change) {
  if (units() > log_.last_chunk.capacity() - log_.last_chunk.size()) [[unlikely]]
    add_chunk();
  live_.version = LiveObject::no_version;
  sealed_.emplace();
  std::atomic_signal_fence(std::memory_order_seq_cst);  // A null dereference can end the change.

  if (type.commit != nullptr && live_.changed_in != live_.used_in) {
    type.commit(live_.object);
    live_.changed_in = live_.used_in;
    live_.committed_version = log_.version;
    live_.committed_checksum = type.checksum(live_.object);
  }
  errno = 0;  // As in a rebuild.
}

void RunningChange::abandon() noexcept {
  const SavedErrno saved;
  if (RebuildObserver* const observer = Arena::current_unchecked().live_objects()->observer_)
    observer->after_failed_change(live_);
}

[[gnu::noinline]] void RunningChange::add_chunk() {
  constexpr std::size_t min_units = 8;
  constexpr std::size_t max_units = 4096;
  require(units() <= StoredChange::max_units, "a change must be smaller than 256 MiB");
  // An upgrade needs a save. The object must therefore stop growing while its next save is still likely to fit.
  const ArenaHeader& arena = Arena::current().header();
  if (std::min(log_.saved_bytes, arena.allocated_bytes) > arena.capacity_bytes() / HostedType::saved_forms_per_arena)
    trap(TrapKind::arena_exhausted, "bytes in a saved form",
         arena.capacity_bytes() / HostedType::saved_forms_per_arena);
  Vector<UInt128> chunk;
  chunk.reserve(std::max(units(), std::clamp<std::size_t>(std::bit_floor(log_.bytes / 16), min_units, max_units)));
  chunk.swap(log_.last_chunk);
  if (!chunk.empty()) log_.full_chunks.push_back(std::move(chunk));
}

bool RunningChange::finish(std::uint32_t kind, std::uint64_t seq, std::uint64_t checksum) {
  sealed_.reset();
  Arena& arena = Arena::current_unchecked();
  Vector<UInt128>& chunk = log_.last_chunk;
  const auto size = static_cast<std::uint32_t>(units());
  auto* const place = reinterpret_cast<std::byte*>(block_at<UInt128>(chunk.data_) + chunk.size_);
  arena.before_aligned_write(place, 16 * std::size_t{size});
  ::new (place)
      StoredChange{size * std::uint32_t{StoredChange::max_kinds} + kind, StoredChange::shorten(checksum), seq};
  std::memcpy(place + sizeof(StoredChange), change_.data(), change_.size());
  chunk.size_ += size;
  log_.bytes += 16 * std::uint64_t{size};
  log_.count += 1;
  log_.checksum = checksum;
  log_.version += 1;
  live_.version = log_.version;
  return live_.type.is_due(log_, arena.capacity_bytes());
}

}  // namespace lockstep::detail
