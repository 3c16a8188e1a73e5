// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Hosted makes an ordinary C++ object, with pointers and heap memory, a field of an actor
/// (docs/guides/existing-code.md).
///
///     struct Engine {
///       using Saved = SavedBook;                         // Any state type.
///       using Changes = lockstep::Changes<Add, Cancel>;  // Messages, or structs without containers.
///       explicit Engine(const Saved&);
///       void save(Saved&) const;                         // Gets a newly constructed Saved.
///       Fills apply(const Add&);                         // The result is hashed.
///       void apply(const Cancel&);
///       std::uint64_t checksum() const;                  // Optional if each apply() has a result that is hashed.
///
///       // Optional members.
///       void commit();                                   // The changes so far are final.
///       void undo();                                     // Reverts the changes since commit().
///       static constexpr auto save_mode = lockstep::SaveMode::exact;
///       static constexpr int changes_per_save = 1000;
///     };
///
///     lockstep::Hosted<Engine> engine;
///     void on(const Cancel& cancel, lockstep::Context& cx) { engine.apply(cx, cancel); }
///
/// The state is the last saved form and the changes since. The object is a cache of those two. Every node constructs it
/// again after every save that is not exact, so a save that forgets something forgets it on all nodes.

#include <concepts>
#include <cstring>
#include <new>

#include "lockstep/context.hpp"
#include "lockstep/detail/declares.hpp"
#include "lockstep/detail/hosted_type.hpp"
#include "lockstep/detail/result_hash.hpp"

namespace lockstep {

/// Lists the argument types of a hosted class's apply() functions. Changing the list requires a new release.
template <class... Types>
struct Changes {};

/// A value for `changes_per_save`. The object is then saved when a handler calls Hosted::save(), when an operator's
/// command needs it, and when its changes take a sixteenth of the actor's arena_bytes.
inline constexpr int on_request = INT32_MAX;

namespace detail {

LOCKSTEP_DECLARES(checksum);
LOCKSTEP_DECLARES(changes_per_save);
LOCKSTEP_DECLARES(save_mode);
LOCKSTEP_DECLARES(undo);

/// Gives a name to a saved form that has no named fields.
template <class Saved>
struct SavedValue {
  Saved saved{};
};
template <class Saved>
using SavedStruct = std::conditional_t<std::is_class_v<Saved> && !Container<Saved>, Saved, SavedValue<Saved>>;

template <class Saved>
struct HostedState {
  Saved saved{};
  ChangeLog log;
};

template <class T>
concept HasChecksum = requires(const T& object) {
  { object.checksum() } -> std::integral;
};

template <class T>
std::uint64_t checksum_of([[maybe_unused]] const T& object) {
  if constexpr (HasChecksum<T>) {
    return static_cast<std::uint64_t>(object.checksum());
  } else {
    return 0;
  }
}

template <class C>
const C& stored_change(const std::byte* bytes) {
  if constexpr (Message<C>) {
    return decode<C>(bytes);
  } else {
    return *std::launder(reinterpret_cast<const C*>(bytes));
  }
}

/// Returns the value that a ChangeLog stores for a change that has returned `result`.
template <class T, class Returned>
std::uint64_t checksum_of(const T& object, [[maybe_unused]] const Returned& result) {
  ResultHash hash(checksum_of(object));
  if constexpr (HashableResult<Returned>) hash.add(result);
  return hash.value();
}

template <class T, class C>
using ResultOf = decltype(std::declval<T&>().apply(std::declval<const C&>()));

template <class T>
concept Valueless = std::is_void_v<T> || std::is_empty_v<std::remove_cvref_t<T>>;

/// A result that has no value if the change succeeds, such as `std::expected<void, Error>`.
template <class T>
concept EmptyResult = Valueless<T> || (OptionalResult<T> && Valueless<decltype(*std::declval<T>())>);

template <class T, class C>
std::uint64_t repeat_change(void* erased, const std::byte* change) {
  T& object = *static_cast<T*>(erased);
  if constexpr (std::is_void_v<ResultOf<T, C>>) {
    object.apply(stored_change<C>(change));
    return checksum_of(object);
  } else {
    return checksum_of(object, object.apply(stored_change<C>(change)));
  }
}

template <class T>
std::uint64_t checksum_hosted(const void* object) {
  return checksum_of(*static_cast<const T*>(object));
}

template <class T>
void commit_hosted(void* object) {
  static_cast<T*>(object)->commit();
}

template <class T>
void undo_hosted(void* object) {
  static_cast<T*>(object)->undo();
}

template <class T>
void* construct_hosted(const std::byte* field) {
  return new T(*std::launder(reinterpret_cast<const typename T::Saved*>(field)));
}

template <class T>
void destroy_hosted(void* object) {
  std::default_delete<T>()(static_cast<T*>(object));
}

template <class T>
void save_hosted(const void* object, std::byte* zeros) {
  using Saved = typename T::Saved;
  static_cast<const T*>(object)->save(*construct_in_zeros<Saved>(zeros));
  clear_padding<Saved>(zeros, 1);
}

template <class C>
consteval const char* print_change() {
  return __PRETTY_FUNCTION__;
}

template <class T, class C>
consteval ChangeType change_type() {
  constexpr bool has_apply = requires(T& object, const C& change) { object.apply(change); };
  static_assert(has_apply, "lockstep: a type in Changes has no apply(); add a public `void apply(const Change&)`");
  ChangeType type{.printed_type = print_change<C>()};
  if constexpr (has_apply) {
    static_assert(HashableResult<ResultOf<T, C>> || HasChecksum<T>,
                  "lockstep: the result of apply() has a pointer or a class with private fields, so it cannot be "
                  "hashed; return plain values, or add a public `std::uint64_t checksum() const` that covers it");
    static_assert(!EmptyResult<ResultOf<T, C>> || HasChecksum<T> || Declares_checksum<T>,
                  "lockstep: an apply() returns nothing, so a rebuild that differs would go unnoticed; add a public "
                  "`std::uint64_t checksum() const` that covers what apply() changes, including generated IDs");
    type.apply = repeat_change<T, C>;
    type.hashes_result = HashableResult<ResultOf<T, C>> && !std::is_void_v<ResultOf<T, C>>;
  }
  if constexpr (Message<C>) {
    type.message_type = message_id<C>;
  } else if constexpr (!BytewiseCopyable<C>) {
    static_assert(Message<C>,
                  "lockstep: a change contains a container or a string, so its bytes cannot be stored; make it a "
                  "message of the schema, or use lockstep::FixedString and lockstep::Array");
  } else if constexpr (check_state<C>()) {
    type.table = state_table<C>;
  }
  return type;
}

template <class T, class List = typename T::Changes>
struct ChangeTable;
template <class T, class... Cs>
struct ChangeTable<T, Changes<Cs...>> {
  static_assert(sizeof...(Cs) <= StoredChange::max_kinds, "lockstep: Changes may list at most 256 types");
  static constexpr std::array<ChangeType, sizeof...(Cs)> value{change_type<T, Cs>()...};

  template <class C>
  static consteval std::uint32_t kind_of() {
    static_assert(is_one_of<C, Cs...>, "lockstep: the hosted class does not list this change; add it to its Changes");
    constexpr std::array<bool, sizeof...(Cs)> matches{std::is_same_v<C, Cs>...};
    return static_cast<std::uint32_t>(std::ranges::find(matches, true) - matches.begin());
  }
};

template <class T>
consteval SaveMode save_mode_of() {
  if constexpr (requires { requires std::is_same_v<decltype(T::save_mode), const SaveMode>; }) {
    static_assert(T::save_mode != SaveMode::exact || HasChecksum<T>,
                  "lockstep: an exact save is verified with checksum(); add a public `std::uint64_t checksum() const`");
    return T::save_mode;
  } else {
    static_assert(!Declares_save_mode<T>,
                  "lockstep: save_mode would be ignored; declare it as a public `static constexpr lockstep::SaveMode`");
    return SaveMode::complete;
  }
}

template <class T>
concept HasUndo = requires(T& object) {
  object.commit();
  object.undo();
};

template <class T>
consteval HostedType make_hosted_type() {
  using Saved = typename T::Saved;
  constexpr bool has_constructor = std::is_constructible_v<T, const Saved&>;
  constexpr bool has_save = requires(const T& object, Saved& saved) { object.save(saved); } &&
                            !requires(const T& object) { object.save(Saved{}); };
  constexpr bool has_period = requires { T::changes_per_save; };
  static_assert(has_constructor, "lockstep: a hosted class needs a public constructor that takes `const Saved&`");
  static_assert(has_save, "lockstep: a hosted class needs a public `void save(Saved&) const`");
  static_assert(HasChecksum<T> || !Declares_checksum<T>,
                "lockstep: checksum() would never be called; declare it as public `std::uint64_t checksum() const`");
  static_assert(HasUndo<T> || !Declares_undo<T>,
                "lockstep: undo() would never be called; declare both `void undo()` and `void commit()` as public");
  static_assert(has_period || !Declares_changes_per_save<T>,
                "lockstep: changes_per_save would be ignored; make it public");
  static_assert(
      !requires { single_hook(&T::migrate); },
      "lockstep: the migrate() hook of a hosted class would never run; move it to its Saved struct");
  HostedType type{.log_offset = (sizeof(Saved) + alignof(ChangeLog) - 1) / alignof(ChangeLog) * alignof(ChangeLog),
                  .save_mode = save_mode_of<T>(),
                  .changes = ChangeTable<T>::value,
                  .destroy = destroy_hosted<T>,
                  .checksum = checksum_hosted<T>};
  if constexpr (HasUndo<T>) {
    type.commit = commit_hosted<T>;
    type.undo = undo_hosted<T>;
  }
  if constexpr (has_constructor) type.construct = construct_hosted<T>;
  if constexpr (has_save) type.save = save_hosted<T>;
  if constexpr (Persistent<Saved>) type.saved_table = state_table<Saved>;
  if constexpr (has_period) {
    static_assert(T::changes_per_save > 0, "lockstep: changes_per_save must be at least 1");
    type.changes_per_save = std::uint32_t{T::changes_per_save};
  }
  return type;
}

template <class T>
inline constexpr HostedType hosted_type_of = make_hosted_type<T>();

}  // namespace detail

/// An object of the class T as a field of an actor, or of a struct in it. Use it only inside a handler, a query or an
/// invariant. A reference to the object is valid until that code returns, calls assign(), or gets an exception from
/// apply().
///
/// Only T::apply() may change the object, and its result must depend only on the object and the change. The object must
/// not keep a reference to a change or to the saved form. Only T::save() may create lockstep containers.
template <class T>
class Hosted {
  static_assert(
      requires { typename T::Saved; },
      "lockstep: a hosted class needs a saved form; add a public `using Saved = ...;` with a state type");
  static_assert(
      requires { typename T::Changes; },
      "lockstep: a hosted class must list its changes; add a public `using Changes = lockstep::Changes<...>;`");

 public:
  using Saved = typename T::Saved;

  /// The first object is constructed from a default Saved.
  Hosted() = default;
  Hosted(const Hosted&) = delete;
  Hosted& operator=(const Hosted&) = delete;

  /// These functions return the object for reading.
  [[nodiscard]] const T& get() const {
    const auto* const field = reinterpret_cast<const std::byte*>(this);
    return *static_cast<const T*>(detail::LiveObjects::current(detail::hosted_type_of<T>, field).object);
  }
  [[nodiscard]] const T& operator*() const { return get(); }
  [[nodiscard]] const T* operator->() const { return std::addressof(get()); }

  /// Calls T::apply(change), records the change, and returns the result of that call.
  ///
  /// The change is undone if T::apply() throws, or if the handler or its transaction then refuses or traps. Without
  /// T::undo(), the next use must then rebuild the whole object, so check a request before you apply it. Traps with
  /// TrapKind::arena_exhausted if the last saved form has exceeded an eighth of the actor's arena_bytes.
  template <class C>
  decltype(auto) apply(Context& cx, const C& change) {
    if constexpr (Message<C>) {
      const Delivery& delivery = *cx.delivery_;
      const bool is_delivered = delivery.message_type == message_id<C> && !delivery.is_outcome() &&
                                &decode<C>(delivery.payload.data()) == &change;
      return apply_stored<C>(cx, is_delivered ? delivery.payload : cx.stage_.encode<C>(change));
    } else {
      alignas(C) std::byte stored[sizeof(C)];
      std::memcpy(stored, std::addressof(change), sizeof(C));
      detail::clear_padding<C>(stored, 1);
      return apply_stored<C>(cx, stored);
    }
  }
  /// Builds the message M as Context::send() does, and applies it.
  template <Message M, class... Args>
  decltype(auto) apply(Context& cx, const Args&... fields) {
    return apply_stored<M>(cx, cx.stage_.encode<M>(fields...));
  }
  template <TableMessage M>
  decltype(auto) apply(Context& cx, const Fields<M>& named) {
    const auto encode = [&](const auto&... fields) { return cx.stage_.encode<M>(fields...); };
    return apply_stored<M>(cx, detail::with_arguments<M>(named, encode));
  }
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(apply);

  /// Saves the object once the handler or its transaction has committed. Does nothing if there are then no changes.
  void save(Context& cx) {
    detail::LiveObjects::current(detail::hosted_type_of<T>, reinterpret_cast<const std::byte*>(this)).request_save();
    cx.stage_.note_due_save();
  }

  /// Replaces the object by one that is constructed from `saved`. A migrate() hook may also call this function.
  /// If the constructor throws, the handler traps even if it catches the exception.
  void assign(Saved saved) {
    state_.saved = std::move(saved);
    detail::clear_padding_of(state_);
    state_.log.restart();
    detail::LiveObjects::reload(detail::hosted_type_of<T>, reinterpret_cast<const std::byte*>(this));
  }

 private:
  template <class C>
  decltype(auto) apply_stored(Context& cx, std::span<const std::byte> stored) {
    detail::RunningChange running(detail::hosted_type_of<T>, reinterpret_cast<std::byte*>(this), stored);
    running.note_handler(cx.delivery_->message_type);
    T& object = *static_cast<T*>(running.object());
    const C& change = detail::stored_change<C>(stored.data());
    const auto finish = [&](std::uint64_t checksum) {
      constexpr std::uint32_t kind = detail::ChangeTable<T>::template kind_of<C>();
      if (running.finish(kind, cx.seq(), checksum)) cx.stage_.note_due_save();
    };
    if constexpr (std::is_void_v<decltype(object.apply(change))>) {
      object.apply(change);
      finish(detail::checksum_of(object));
    } else {
      decltype(auto) result = object.apply(change);
      finish(detail::checksum_of(object, result));
      return result;
    }
  }

  detail::HostedState<Saved> state_;
};

/// A StateDescriptor shows a Hosted as a struct. See StateType::is_hosted().
template <class T>
struct ContainerTraits<Hosted<T>> {
  static constexpr std::string_view kind = "hosted";
  static constexpr std::uint64_t parameter = 0;
  using Elements = TypeList<detail::HostedState<typename T::Saved>>;
  using SavedStruct = detail::SavedStruct<typename T::Saved>;
  using ChangeLog = detail::ChangeLog;
  static constexpr const detail::HostedType& hosted_type() { return detail::hosted_type_of<T>; }
};

}  // namespace lockstep
