// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The parts of lockstep/hosted.hpp that do not depend on the hosted class.
///
///     in the arena:  | saved form | ChangeLog |          on the heap:  LiveObject
///
/// One invariant connects them. If a LiveObject has the version of its ChangeLog, the object is the result of the
/// constructor and of each change in that log. A rollback lowers the version in the arena, so the next use rebuilds the
/// object. Only the thread that may access an arena may access its objects.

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

namespace lockstep::detail {

/// The header of a change in a ChangeLog. The change follows, padded with zeros to a multiple of 16 bytes.
struct StoredChange {
  static constexpr std::size_t max_kinds = 256;
  static constexpr std::size_t max_units = (1U << 24U) - 1;

  std::uint32_t units_and_kind = 0;  ///< The size in 16-byte units, with this header, times 256, plus the kind.
  std::uint32_t checksum = 0;        ///< shorten() of the object's checksum after the change.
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
  std::uint64_t checksum = 0;     ///< Of the object after the last change in this log.
  std::uint64_t bytes = 0;        ///< Total size of the changes and their headers.
  std::uint64_t saved_bytes = 0;  ///< The arena memory that the last save has allocated.
  std::uint32_t count = 0;
  std::uint32_t failed_saves = 0;  ///< Each failure since the last save doubles the wait for the next attempt.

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
  /// Applies a stored change, and returns the object's checksum.
  std::uint64_t (*apply)(void* object, const std::byte* change) = nullptr;

  /// Returns the C++ name, which may differ between compilers.
  [[nodiscard]] std::string_view name() const;
};

/// The type-erased description of a hosted class. A `field` is the address of a Hosted in the current arena.
struct HostedType {
  /// A saved form may take this fraction of its arena. The rest is room for the changes and for the next save.
  static constexpr std::uint64_t saved_forms_per_arena = 8;

  std::uint32_t log_offset = 0;        ///< Position of the ChangeLog in the field, in bytes.
  std::uint32_t changes_per_save = 0;  ///< 0 if the class does not declare it.
  std::span<const ChangeType> changes;
  void* (*construct)(const std::byte* field) = nullptr;
  void (*destroy)(void* object) = nullptr;
  /// Replaces the saved form. Returns the arena memory that the new one has allocated.
  std::uint64_t (*save)(const void* object, std::byte* field) = nullptr;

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

  /// `root` is the address of the actor struct.
  [[nodiscard]] ChangeLog& log_in(std::byte* root) const { return type->log_in(root + offset); }
  [[nodiscard]] const ChangeLog& log_in(const std::byte* root) const { return type->log_in(root + offset); }
};

struct LiveObject {
  static constexpr std::uint64_t no_version = UINT64_MAX;

  LiveObject(const HostedType& hosted_type, std::uint64_t arena_offset) : type(hosted_type), offset(arena_offset) {}
  ~LiveObject() { discard(); }
  LiveObject(const LiveObject&) = delete;
  LiveObject& operator=(const LiveObject&) = delete;

  /// Replaces the object by one from the saved form. Sets no version. Passes on the exceptions of the constructor.
  void construct(const std::byte* field);
  /// Destroys the object. Ignores a trap in its destructor, because an earlier trap may have interrupted apply().
  void discard() noexcept;

  const HostedType& type;
  const std::uint64_t offset;  ///< Of the field in its arena.
  void* object = nullptr;
  std::uint64_t version = no_version;
  bool was_constructed = false;
  std::uint32_t last_message_type = 0;  ///< Of the latest handler that has called apply(), or 0. For the log.
  std::unique_ptr<LiveObject> next;     ///< Of another field of the same actor.
};

/// Describes the rebuild of an object from its saved form and its changes.
struct Rebuild {
  enum class Cause : std::uint8_t {
    load,  ///< The actor came from a snapshot, so it had no object.
    undo,  ///< The object had a change that was undone.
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
  const LiveObject& live;
  Cause cause;
  std::uint32_t changes;
  std::optional<Difference> difference = {};
};

/// Is called around each rebuild, on the thread whose handler or query needs the object. In a GlobalQuery, that may be
/// the thread of another executor. The calls must not throw.
class RebuildObserver {
 public:
  virtual void before_rebuild(const Rebuild& rebuild) = 0;
  /// If there is a difference, the handler or query then continues with the object as it is. It traps if the
  /// constructor has failed.
  virtual void after_rebuild(const Rebuild& rebuild) = 0;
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
  [[nodiscard]] const LiveObject* find(std::uint32_t index, std::uint64_t offset) const;

  /// Frees the objects of arena `index`. Arena `last` then gets that number.
  void remove(std::uint32_t index, std::uint32_t last) {
    if (index < by_arena_.size()) replace_by_last(index, last);
  }
  /// Frees the objects of an arena. Their next use rebuilds them.
  void evict(std::uint32_t index) { remove(index, index); }
  /// Destroys each object of an arena whose apply() has not returned.
  void discard_interrupted(std::uint32_t index);
  /// Sets the observer, which may be null.
  void observe(RebuildObserver* observer) { observer_ = observer; }

 private:
  [[nodiscard]] static LiveObject& find_or_add(const HostedType& type, const std::byte* field);
  [[nodiscard]] static LiveObject& add(const HostedType& type, std::uint64_t offset);
  void rebuild(LiveObject& live, const std::byte* field) const;
  void replace_by_last(std::uint32_t index, std::uint32_t last);

  std::vector<std::unique_ptr<LiveObject>> by_arena_;
  RebuildObserver* observer_ = nullptr;
};

/// Runs hosted code for a tool, without an effect on a running handler. Returns how it has failed, or an empty string.
[[nodiscard]] std::string run_hidden(const std::function<void()>& code);

/// The scope in which a handler applies one change. Unless finish() is called, the change is undone.
class RunningChange {
 public:
  /// Traps before the object changes if the arena has no room for `change`.
  RunningChange(const HostedType& type, std::byte* field, std::span<const std::byte> change);

  [[nodiscard]] void* object() const { return live_.object; }
  void note_handler(std::uint32_t message_type) { live_.last_message_type = message_type; }
  /// Adds the change to the log. Returns true if a save is due.
  [[nodiscard]] bool finish(std::uint32_t kind, std::uint64_t seq, std::uint64_t checksum);

 private:
  [[nodiscard]] std::size_t units() const { return 1 + padded_bytes(change_.size()) / 16; }
  void add_chunk();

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
    (add<std::remove_cv_t<Fields>>(field_name<Owner, Index>, offset + std::uint32_t{field_offsets<Owner>[Index]}), ...);
  }
};

template <class A>
inline constexpr auto hosted_fields = [] {
  std::array<HostedField, HostedSearch{}.add<A>()> fields{};
  HostedSearch{fields.data()}.add<A>();
  return fields;
}();

}  // namespace lockstep::detail
