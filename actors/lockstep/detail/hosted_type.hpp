// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The parts of lockstep/hosted.hpp that do not depend on the hosted class.
///
///     in the arena:  | saved form | ChangeLog |          on the heap:  LiveObject
///
/// One invariant connects them. If a LiveObject has the version of its ChangeLog, the object is the result of the
/// constructor and of each change in that log. A rollback lowers the version in the arena, and an interruption
/// clears that of the object, so the next use rebuilds the object. Only the thread that may access an arena may access
/// its objects.

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "lockstep/state_descriptor.hpp"
#include "lockstep/vector.hpp"

namespace lockstep {

/// Declares how an object that is constructed from a save relates to the object that was saved.
enum class SaveMode : std::uint8_t {
  /// The default. It behaves in the same way, which checked mode verifies. A node replaces the object after each save.
  complete,
  /// It also has the same checksum(). A node keeps the old object.
  exact,
  /// It may behave differently, as a physics world without its contacts does. A node replaces the object after each
  /// save.
  lossy,
};

}  // namespace lockstep

namespace lockstep::detail {

/// The header of a change in a ChangeLog. The change follows, padded with zeros to a multiple of 16 bytes.
struct StoredChange {
  static constexpr std::size_t max_kinds = 256;
  static constexpr std::size_t max_units = (1U << 24U) - 1;

  std::uint32_t units_and_kind = 0;  ///< The size in 16-byte units, with this header, times 256, plus the kind.
  std::uint32_t checksum = 0;        ///< shorten() of the result of ChangeType::apply.
  std::uint64_t seq = 0;             ///< Context::seq() of the handler that applied the change.

  /// Returns the index in HostedType::changes.
  [[nodiscard]] std::uint32_t kind() const { return units_and_kind % max_kinds; }
  [[nodiscard]] std::size_t units() const { return units_and_kind / max_kinds; }
  [[nodiscard]] std::span<const std::byte> change() const {
    return {reinterpret_cast<const std::byte*>(this + 1), 16 * (units() - 1)};
  }
  [[nodiscard]] static std::uint32_t shorten(std::uint64_t checksum) {
    return static_cast<std::uint32_t>(checksum * 0x9E3779B97F4A7C15U >> 32U);
  }
};
static_assert(sizeof(StoredChange) == 16 && offsetof(StoredChange, checksum) == 4 && offsetof(StoredChange, seq) == 8);

/// The changes since the last save. They are stored in chunks, so that none is ever copied.
struct ChangeLog {
  Vector<Vector<UInt128>> full_chunks;
  Vector<UInt128> last_chunk;
  std::uint64_t version = 0;      ///< The number of changes and saves since the actor was created.
  std::uint64_t checksum = 0;     ///< Of the last change. Without one, HostedType::exact_checksum() or 0.
  std::uint64_t bytes = 0;        ///< Total size of the changes and their headers.
  std::uint64_t saved_bytes = 0;  ///< The arena memory that the last save has allocated.
  std::uint32_t count = 0;
  std::uint32_t failed_saves = 0;  ///< Each failure since the last save doubles the wait for the next attempt.

  /// Returns true if the object was not just constructed from the saved form, so that a rebuild could differ from it.
  [[nodiscard]] bool has_history() const { return count != 0 || checksum != 0; }
  /// Estimates the time of a rebuild from the state alone.
  [[nodiscard]] std::int64_t rebuild_ns() const {
    constexpr std::int64_t ns_per_change = 1000;
    constexpr std::int64_t ns_per_saved_byte = 30;
    return ns_per_change * count + ns_per_saved_byte * static_cast<std::int64_t>(saved_bytes);
  }

  /// Calls visit(const StoredChange&) for each change, oldest first. The log's arena must be current.
  template <class Visit>
  void for_each(Visit&& visit) const {
    const auto visit_chunk = [&](std::span<const UInt128> units) {
      while (!units.empty()) {
        const auto& stored = *reinterpret_cast<const StoredChange*>(units.data());
        require(stored.units() != 0 && stored.units() <= units.size(), "a stored change has an invalid size");
        visit(stored);
        units = units.subspan(stored.units());
      }
    };
    for (const Vector<UInt128>& chunk : full_chunks.view()) visit_chunk(chunk.view());
    visit_chunk(last_chunk.view());
  }
  /// Drops the changes, because the saved form has been replaced.
  void restart();
};
static_assert(sizeof(ChangeLog) == 72 && offsetof(ChangeLog, version) == 32 && offsetof(ChangeLog, count) == 64);

/// One entry of a hosted class's Changes.
struct ChangeType {
  std::uint32_t message_type = 0;          ///< 0 for a struct of state types.
  const StateTable& (*table)() = nullptr;  ///< Describes such a struct. Null for a message.
  const char* printed_type = nullptr;      ///< A function signature that ends in "C = C++ name]".
  bool hashes_result = false;
  /// Applies a stored change. Returns a hash of its result and of the object's checksum.
  std::uint64_t (*apply)(void* object, const std::byte* change) = nullptr;

  /// Returns the C++ name, which may differ between compilers.
  [[nodiscard]] std::string_view name() const;
  /// Returns a text such as "gave another checksum".
  [[nodiscard]] const char* difference_text() const;
};

/// The type-erased description of a hosted class. A `field` is the address of a Hosted in the current arena.
struct HostedType {
  /// A saved form may take this fraction of its arena. The rest is room for the changes and for the next save.
  static constexpr std::uint64_t saved_forms_per_arena = 8;

  std::uint32_t log_offset = 0;        ///< Position of the ChangeLog in the field, in bytes.
  std::uint32_t changes_per_save = 0;  ///< 0 if the class does not declare it.
  SaveMode save_mode = SaveMode::complete;
  std::span<const ChangeType> changes;
  void* (*construct)(const std::byte* field) = nullptr;
  void (*destroy)(void* object) = nullptr;
  /// Constructs a saved form in zeroed memory, and fills it. Only HostedSaver calls this function.
  void (*save)(const void* object, std::byte* zeros) = nullptr;
  std::uint64_t (*checksum)(const void* object) = nullptr;
  /// These two are null unless the class has undo().
  void (*commit)(void* object) = nullptr;
  void (*undo)(void* object) = nullptr;
  const StateTable& (*saved_table)() = nullptr;  ///< Describes the saved form.

  /// Returns a nonzero hash of the object's checksum if the save is exact, and otherwise 0.
  [[nodiscard]] std::uint64_t exact_checksum(const void* object) const;
  /// Applies a stored change in the environment of its original run. Returns the result of ChangeType::apply.
  std::uint64_t repeat(void* object, const StoredChange& stored) const;

  [[nodiscard]] ChangeLog& log_in(std::byte* field) const { return *reinterpret_cast<ChangeLog*>(field + log_offset); }
  [[nodiscard]] const ChangeLog& log_in(const std::byte* field) const {
    return *reinterpret_cast<const ChangeLog*>(field + log_offset);
  }
  /// Returns true if the object must be saved after the running handler.
  [[nodiscard]] bool is_due(const ChangeLog& log, std::uint64_t arena_bytes) const;
  /// Returns a nonzero hash of the kinds of change, their order and the layouts of those that are not messages.
  [[nodiscard]] std::uint64_t digest_of_changes() const;
};

/// A Hosted in an actor's struct, or in a struct inside it.
struct HostedField {
  std::string_view name = {};
  std::uint32_t offset = 0;  ///< Position in the actor struct, in bytes.
  const HostedType* type = nullptr;

  /// Returns the position in the arena, in bytes.
  [[nodiscard]] std::uint64_t arena_offset() const;
  /// `root` is the address of the actor struct.
  [[nodiscard]] ChangeLog& log_in(std::byte* root) const { return type->log_in(root + offset); }
  [[nodiscard]] const ChangeLog& log_in(const std::byte* root) const { return type->log_in(root + offset); }
};

struct LiveObject;

/// Describes the rebuild of an object from its saved form and its changes.
struct Rebuild {
  enum class Cause : std::uint8_t {
    load,          ///< The actor came from a snapshot, so it had no object.
    undo,          ///< The object had a change that was undone.
    failed_undo,   ///< Its undo() has trapped, or has not restored its checksum.
    interruption,  ///< Code that was using the object has trapped.
    failed_query,  ///< That code was a query, which may also have timed out.
  };
  /// The first difference from the original run.
  struct Difference {
    std::uint64_t seq = 0;               ///< As in StoredChange.
    const ChangeType* change = nullptr;  ///< Null if the constructor has failed.
    std::string what = {};               ///< Such as "gave another checksum".

    /// Returns a text such as "the change Add of seq 7 gave another checksum".
    [[nodiscard]] std::string text() const;
  };

  Address actor;
  LiveObject& live;
  Cause cause;
  std::uint32_t changes;
  std::optional<Difference> difference = {};
};

/// A save that is not part of the state. It stands for the saved form and for the changes up to `version`.
struct SideSave {
  std::vector<std::byte> image;  ///< Of an arena that has the saved form at the offset of the field.
  std::uint64_t version = 0;
};

struct LiveObject {
  static constexpr std::uint64_t no_version = UINT64_MAX;
  static constexpr std::uint64_t no_invocation = UINT64_MAX;

  /// True once this process has interrupted any object, whose library may thus hold a lock. Relaxed: it guards no data.
  static inline std::atomic<bool> any_was_interrupted{false};

  LiveObject(const HostedType& hosted_type, std::uint64_t arena_offset) : type(hosted_type), offset(arena_offset) {}
  ~LiveObject() { discard(); }
  LiveObject(const LiveObject&) = delete;
  LiveObject& operator=(const LiveObject&) = delete;

  /// Replaces the object by one from the saved form. Sets no version. Passes on the exceptions of the constructor.
  void construct(const std::byte* field);
  /// Like construct(), for the saved form in the image of another arena. Returns how it has failed, or "".
  [[nodiscard]] std::string load(std::span<const std::byte> image);
  /// Destroys the object. Ignores a trap in its destructor, because an earlier trap may have interrupted apply().
  void discard() noexcept;
  /// Ensures that no function of the object runs again, except for its destructor.
  void interrupt();
  /// Returns to the version `wanted` if the class's undo() can do that.
  void undo_to(std::uint64_t wanted);
  /// Destroys the object, and sets `origin`, which may be null.
  void restart_from(std::unique_ptr<SideSave> save);
  void request_save() { save_requested_in = used_in; }

  const HostedType& type;
  const std::uint64_t offset;  ///< Of the field in its arena.
  void* object = nullptr;
  std::uint64_t version = no_version;
  std::unique_ptr<SideSave> origin;  ///< If set, rebuilds start here until the saved form is replaced.
  std::unique_ptr<LiveObject> next;  ///< Of another field of the same actor.

  // The numbers of the latest invocations that did these things.
  std::uint64_t used_in = no_invocation;
  std::uint64_t handled_in = no_invocation;  ///< A use by a handler of the object's own actor.
  std::uint64_t changed_in = no_invocation;  ///< Only for a class with undo().
  std::uint64_t save_requested_in = no_invocation;

  // The object at the last call of the class's commit().
  std::uint64_t committed_version = no_version;
  std::uint64_t committed_checksum = 0;

  // The next rebuild.
  Rebuild::Cause cause = Rebuild::Cause::load;
  std::uint32_t last_message_type = 0;  ///< Of the latest handler that has called apply(), or 0. For the log.
  std::int64_t estimated_ns = 0;        ///< ChangeLog::rebuild_ns() at the latest use.
  std::int64_t measured_ns = 0;         ///< The CPU time of the latest rebuild, if the observer measures it.
  std::int64_t leaked_bytes = 0;        ///< What the destructor has not freed after the latest failed query.
};

/// Is called around each rebuild, on the thread whose handler or query needs the object. In a GlobalQuery, that may be
/// the thread of another executor. The calls must not throw.
class RebuildObserver {
 public:
  virtual void before_rebuild(const Rebuild& rebuild) = 0;
  /// If there is a difference, the handler or query then continues with the object as it is. It traps if the
  /// constructor has failed.
  virtual void after_rebuild(const Rebuild& rebuild) = 0;
  /// Called when an exception from apply() has made a rebuild necessary.
  virtual void after_failed_change(LiveObject& /*live*/) {}
  /// Called before a handler uses an object, while LiveObjects::check_uses() is on. This call alone may trap.
  virtual void before_use() {}
  /// Called with 1 when a field gets its LiveObject, and with -1 when that is freed.
  virtual void count_object(int /*change*/) {}

 protected:
  ~RebuildObserver() = default;
};

/// The live objects of the arenas of one ArenaOwner.
class LiveObjects {
 public:
  /// Returns the object of a field in the current arena. Constructs or rebuilds it if necessary.
  [[nodiscard]] static LiveObject& current(const HostedType& type, const std::byte* field);
  /// Constructs the object of a field in the current arena again, after its saved form was replaced. Does nothing if
  /// the arena has no live objects, as in a migration. Traps if the constructor throws.
  static void reload(const HostedType& type, const std::byte* field);

  /// Returns the entry for the field at `offset` in arena `index`, or null. Its object may be out of date.
  [[nodiscard]] LiveObject* find(std::uint32_t index, std::uint64_t offset) const;
  /// Returns the entry of a field in the current arena, without a rebuild.
  [[nodiscard]] static LiveObject& entry(const HostedType& type, const std::byte* field);
  /// Calls visit(LiveObject&) for each object of arena `index` that was used in or after the latest `invocations`.
  void for_each_used(std::uint32_t index, const auto& visit, std::uint64_t invocations = 1) {
    if (index >= by_arena_.size()) return;
    for (LiveObject* live = by_arena_[index].get(); live != nullptr; live = live->next.get())
      if (live->used_in != LiveObject::no_invocation && live->used_in + invocations > invocation()) visit(*live);
  }
  /// Returns true if the latest invocation has called Hosted::save() on that field.
  [[nodiscard]] bool is_save_requested(std::uint32_t index, std::uint64_t offset) const;
  /// Interrupts the used objects of the arena to which `handle` was last attached, if any.
  static void interrupt(const Arena& handle);

  /// Frees the objects of arena `index`. Arena `last` then gets that number.
  void remove(std::uint32_t index, std::uint32_t last) {
    if (index < by_arena_.size()) replace_by_last(index, last);
  }
  /// Frees the objects of an arena. Their next use rebuilds them.
  void evict(std::uint32_t index) { remove(index, index); }
  /// Sets the observer, which may be null.
  void observe(RebuildObserver* observer) { observer_ = observer; }
  void check_uses(bool is_on) { checks_uses_ = is_on; }
  /// `steps` must increase by 1 when an invocation begins, and again when it ends.
  void count_invocations_with(const std::atomic<std::uint64_t>& steps) { steps_ = &steps; }

 private:
  friend class RunningChange;
  static constexpr std::atomic<std::uint64_t> no_steps{0};

  /// Relaxed: only the thread that may access the arenas changes the counter.
  [[nodiscard]] std::uint64_t invocation() const { return (steps_->load(std::memory_order_relaxed) + 1) / 2; }
  [[nodiscard]] static LiveObject& use(const HostedType& type, const std::byte* field);
  [[nodiscard]] static LiveObject& find_or_add(const HostedType& type, const std::byte* field);
  [[nodiscard]] static LiveObject& add(const HostedType& type, std::uint64_t offset);
  void rebuild(LiveObject& live, const std::byte* field) const;
  void replace_by_last(std::uint32_t index, std::uint32_t last);

  std::vector<std::unique_ptr<LiveObject>> by_arena_;
  RebuildObserver* observer_ = nullptr;
  const std::atomic<std::uint64_t>* steps_ = &no_steps;
  bool checks_uses_ = false;
};

/// Runs hosted code for a tool, without an effect on a running handler. Returns how it has failed, or an empty string.
[[nodiscard]] std::string run_hidden(const std::function<void()>& code);

/// The scope in which a handler applies one change. Unless finish() is called, the change is undone.
class RunningChange {
 public:
  /// Traps before the object changes if the arena has no room for `change`.
  RunningChange(const HostedType& type, std::byte* field, std::span<const std::byte> change);
  ~RunningChange() {
    if (sealed_) [[unlikely]]
      abandon();
  }
  RunningChange(const RunningChange&) = delete;
  RunningChange& operator=(const RunningChange&) = delete;

  [[nodiscard]] void* object() const { return live_.object; }
  void note_handler(std::uint32_t message_type) { live_.last_message_type = message_type; }
  /// Adds the change to the log. Returns true if a save is due.
  [[nodiscard]] bool finish(std::uint32_t kind, std::uint64_t seq, std::uint64_t checksum);

 private:
  [[nodiscard]] std::size_t units() const { return 1 + padded_bytes(change_.size()) / 16; }
  void add_chunk();
  void abandon() noexcept;

  LiveObject& live_;
  ChangeLog& log_;
  std::span<const std::byte> change_;
  std::optional<SealedArena> sealed_;
};

/// Finds the hosted objects in an actor's struct and in its nested structs.
struct HostedSearch {
  HostedField* found = nullptr;  ///< Receives the fields, unless it is null.
  std::size_t count = 0;

  template <class Field>
  constexpr std::size_t add([[maybe_unused]] std::string_view name = {}, [[maybe_unused]] std::uint32_t offset = 0) {
    if constexpr (IsHosted<Field>) {
      if (found != nullptr) found[count] = {name, offset, &ContainerTraits<Field>::hosted_type()};
      ++count;
    } else if constexpr (std::is_class_v<Field> && !Container<Field> && own_fault<Field>() == StateFault::none) {
      add_fields<Field>(offset, FieldTypes<Field>{}, std::make_index_sequence<FieldTypes<Field>::size>{});
    }
    return count;
  }

  template <class Owner, class... Fields, std::size_t... Index>
  constexpr void add_fields([[maybe_unused]] std::uint32_t offset, TypeList<Fields...>, std::index_sequence<Index...>) {
    (add<std::remove_cv_t<Fields>>(field_name<Owner, Index>,
                                   offset + static_cast<std::uint32_t>(field_offsets<Owner>[Index])),
     ...);
  }
};

template <class A>
inline constexpr auto hosted_fields = [] {
  std::array<HostedField, HostedSearch{}.add<A>()> fields{};
  HostedSearch{fields.data()}.add<A>();
  return fields;
}();

}  // namespace lockstep::detail
