// SPDX-License-Identifier: Apache-2.0
#pragma once

/// TypeCode holds the few type-specific functions that an upgrade needs to build a value of a state type, such as its
/// constructor and migrate() hooks. All other migration code works from a StateDescriptor, so it is not a template and
/// is compiled only once.

#include <cstring>
#include <new>
#include <span>
#include <vector>

#include "lockstep/detail/compile_error.hpp"
#include "lockstep/detail/declares.hpp"
#include "lockstep/detail/elements.hpp"
#include "lockstep/detail/key.hpp"
#include "lockstep/detail/padding.hpp"
#include "lockstep/migrate.hpp"

namespace lockstep {

class StateView;
template <class K>
struct Cursor;

namespace detail {

struct MigrateHook {
  std::uint32_t from = 0;
  void (*run)(std::byte* object, const StateView& old) = nullptr;
};

/// C++ cannot enumerate overloads, so overloaded migrate() hooks are found by trying From<1>, From<2> and so on, up to
/// this release number.
inline constexpr std::uint32_t max_overloaded_release = 1024;

struct TypeCode {
  void (*construct)(std::byte* zeros) = nullptr;  ///< Constructs a struct in zeroed memory. Null for other types.
  void (*destroy)(std::byte* object) = nullptr;   ///< Frees a container's memory. Null for other types.
  /// Set for a map. Inserts a key, given as its stored bytes. Returns the address of the new entry's value, or null if
  /// the key already exists.
  std::byte* (*insert)(std::byte* map, std::string_view key) = nullptr;
  /// Set for a Table. Takes over the bytes of a row. Returns false if its primary key or a unique index is taken.
  bool (*insert_row)(std::byte* table, std::byte* row) = nullptr;
  /// Set for a Table. Returns true if a row has this primary key, which is given as in insert().
  bool (*has_key)(const std::byte* row, std::string_view key) = nullptr;
  std::vector<MigrateHook> hooks;
  std::span<const std::string_view> retires;
  std::span<const std::string_view> renames;
  bool has_overloaded_hooks = false;  ///< The type has several migrate() overloads, or one that cannot be called.
  bool is_cursor = false;
};

template <class T>
inline constexpr bool is_cursor_type = false;
template <class K>
inline constexpr bool is_cursor_type<Cursor<K>> = true;

/// Returns use(key), where `key` takes over the bytes `stored`.
template <class M>
auto with_stored_key(std::string_view stored, const auto& use) {
  using K = std::remove_cvref_t<KeyArg<typename M::key_type>>;
  if constexpr (std::is_same_v<K, std::string_view>) {
    return use(stored);
  } else {
    K key{};
    if constexpr (!std::is_trivially_destructible_v<K>) std::destroy_at(&key);
    std::memcpy(static_cast<void*>(&key), stored.data(), sizeof key);
    return use(key);
  }
}

template <class M>
std::byte* insert_stored_key(std::byte* map, std::string_view stored) {
  return with_stored_key<M>(stored, [map](const auto& key) {
    return reinterpret_cast<std::byte*>(reinterpret_cast<M*>(map)->add_migrated(key));
  });
}

template <class T>
bool has_stored_key(const std::byte* row, std::string_view stored) {
  using Key = KeyArg<typename T::key_type>;
  return with_stored_key<T>(stored, [row](Key key) {
    const Key own = T::key_of(*std::launder(reinterpret_cast<const typename T::Row*>(row)));
    return !is_less_key(key, own) && !is_less_key(own, key);
  });
}

template <class T>
bool insert_stored_row(std::byte* table, std::byte* stored) {
  auto& row = *std::launder(reinterpret_cast<typename T::Row*>(stored));
  const bool is_new = reinterpret_cast<T*>(table)->insert(std::move(row));
  std::destroy_at(&row);
  return is_new;
}

template <class T, std::uint32_t Release>
concept MigratesFrom = requires(T& object, const StateView& old) { object.migrate(From<Release>{}, old); };

template <class T, std::uint32_t Release>
void run_hook(std::byte* object, const StateView& old) {
  std::launder(reinterpret_cast<T*>(object))->migrate(From<Release>{}, old);
  clear_padding<T>(object, 1);
}

template <class T, std::uint32_t Release, class View>
MigrateHook single_hook(void (T::*)(From<Release>, View)) {
  return {Release, run_hook<T, Release>};
}

/// Returns the first release number N greater than `after` for which T has a migrate(From<N>, ...) hook, or 0.
template <class T, std::uint32_t... Index>
consteval std::uint32_t next_hook(std::uint32_t after, std::integer_sequence<std::uint32_t, Index...>) {
  constexpr bool exists[] = {MigratesFrom<T, Index + 1>...};
  while (after < sizeof...(Index)) {
    if (exists[after++]) return after;
  }
  return 0;
}

LOCKSTEP_DECLARES(migrate);
LOCKSTEP_DECLARES(Retires);
LOCKSTEP_DECLARES(Renames);

template <class T, std::uint32_t After = 0>
void add_overloaded_hooks(TypeCode& code) {
  constexpr auto release = next_hook<T>(After, std::make_integer_sequence<std::uint32_t, max_overloaded_release>{});
  if constexpr (release == 0 && After == 0 && requires { &T::migrate; })
    compile_error<
        "{0}::migrate() is not a hook; declare it as public `void migrate(lockstep::From<RELEASE>, lockstep::StateView "
        "old)`, or rename it",
        T>();
  if constexpr (release != 0) {
    code.hooks.push_back({release, run_hook<T, release>});
    add_overloaded_hooks<T, release>(code);
  }
}

template <class T>
void fill_type_code(TypeCode& code) {
  if constexpr (Container<T>) {
    if constexpr (ContainerTraits<T>::kind != "array" && !std::is_trivially_destructible_v<T>)
      code.destroy = [](std::byte* object) { reinterpret_cast<T*>(object)->~T(); };
    if constexpr (requires { typename T::mapped_type; }) code.insert = insert_stored_key<T>;
    if constexpr (requires { typename T::EntryMap; }) code.insert = insert_stored_key<typename T::EntryMap>;
    if constexpr (requires { typename T::Row; }) {
      code.insert_row = insert_stored_row<T>;
      code.has_key = has_stored_key<T>;
    }
  } else if constexpr (ClassOrUnion<T>) {
    code.construct = [](std::byte* zeros) {
      T* const object = ::new (static_cast<void*>(zeros)) T{};
      keep_zeros<T>(zeros);
      clear_padding_of(*object);
    };
    code.is_cursor = is_cursor_type<T>;
    if constexpr (!requires { typename T::Retires; } && Declares_Retires<T>)
      compile_error<"{0}::Retires would be ignored; make it public", T>();
    if constexpr (!requires { typename T::Renames; } && Declares_Renames<T>)
      compile_error<"{0}::Renames would be ignored; make it public", T>();
    if constexpr (requires { typename T::Retires; }) code.retires = T::Retires::names;
    if constexpr (requires { typename T::Renames; }) code.renames = T::Renames::names;
    if constexpr (requires { single_hook(&T::migrate); }) {
      code.hooks.push_back(single_hook(&T::migrate));
    } else if constexpr (Declares_migrate<T> || std::is_final_v<T>) {
      add_overloaded_hooks<T>(code);
      code.has_overloaded_hooks = !std::is_final_v<T> || !code.hooks.empty();
    }
  }
}

}  // namespace detail
}  // namespace lockstep
