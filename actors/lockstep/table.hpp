// SPDX-License-Identifier: Apache-2.0
#pragma once
/// A Table holds rows by primary key, and keeps its secondary indexes consistent with them, as Boost.MultiIndex does.
///
///     struct Order { std::uint64_t id; lockstep::String account; lockstep::Fixed<2> price; std::uint32_t quantity; };
///     lockstep::Table<&Order::id,
///                     lockstep::Index<"account", &Order::account>,
///                     lockstep::Index<"priority", lockstep::descending<&Order::price>>> bids;
///
///     bids.insert({.id = 7, .account = "alice", .price = price, .quantity = 10});
///     for (const Order& order : bids.by<"account">().equal_range("alice")) ...
///     bids.modify(bids.by<"priority">().front().id, [](Order& best) { best.quantity -= 1; });
///
/// A primary key of several members is stored only in its row:
///
///     lockstep::Table<lockstep::primary_key<&Line::order, &Line::number>> lines;
///     const Line* first = lines.get_if({order, 1});
///
/// Rows are const, and only modify() changes one. References and iterators stay valid until their row is erased. An
/// iterator of an index also becomes invalid when the row's fields in that index change. Each operation takes O(log n)
/// time per index. An upgrade rebuilds a changed Table, so a release can add, change or remove indexes. Use a Table
/// only inside a handler. It is move-only; call clone() to copy it.

#include <array>
#include <initializer_list>
#include <ranges>
#include <span>
#include <tuple>
#include <utility>
#include <vector>

#include "lockstep/address.hpp"
#include "lockstep/detail/compile_error.hpp"
#include "lockstep/map.hpp"
#include "lockstep/migrate.hpp"

namespace lockstep {
namespace detail {

template <auto member>
struct DescendingField {};

template <auto... members>
struct KeyMembers {};

template <auto... members>
consteval bool selects_members(KeyMembers<members...>) {
  return (std::is_member_object_pointer_v<decltype(members)> && ...);
}
consteval bool selects_members(auto) {
  return false;
}

/// Describes a field that a Table sorts by. `selector` is a pointer to a member, descending<> of one, or a
/// primary_key<> of several.
template <auto selector, bool descends = false>
struct Column;

template <class R, class Field, Field R::* member, bool descends>
struct Column<member, descends> {
  using Row = R;
  using Type = Field;
  using Traits = KeyTraits<Field>;
  static constexpr bool is_descending = descends;
  static constexpr bool is_compound = false;
  struct Pointer {
    Field R::* value;
  };

  [[nodiscard]] static const Field& of(const Row& row) { return row.*member; }
  [[nodiscard]] static std::weak_ordering compare(KeyArg<Field> a, KeyArg<Field> b) {
    if constexpr (descends) return order_of_keys<Field>(b, a);
    return order_of_keys<Field>(a, b);
  }
  [[nodiscard]] static consteval std::string_view name() { return name_in_signature<Row, Pointer{member}>(); }
  [[nodiscard]] static consteval std::uint64_t id() { return name_id(name()); }
};

template <auto member, DescendingField<member> selector>
struct Column<selector> : Column<member, true> {};

/// The values of a primary_key<>. It has the layout of the first members of a row, so tools read it from there.
template <class... Columns>
struct CompoundKey;
template <class A, class B>
struct CompoundKey<A, B> {
  typename A::Type first;
  typename B::Type second;
  auto operator<=>(const CompoundKey&) const = default;
};
template <class A, class B, class C>
struct CompoundKey<A, B, C> {
  typename A::Type first;
  typename B::Type second;
  typename C::Type third;
  auto operator<=>(const CompoundKey&) const = default;
};
template <class A, class B, class C, class D>
struct CompoundKey<A, B, C, D> {
  typename A::Type first;
  typename B::Type second;
  typename C::Type third;
  typename D::Type fourth;
  auto operator<=>(const CompoundKey&) const = default;
};

}  // namespace detail

/// The fields of a CompoundKey have the names of the row's members.
template <class... Columns, std::size_t index>
inline constexpr std::string_view field_name<detail::CompoundKey<Columns...>, index> =
    std::array{Columns::name()...}[index];

namespace detail {

template <class Field>
concept PlainKeyField = std::is_trivially_copyable_v<Field> && !std::is_aggregate_v<Field> && !HasDeclaredFields<Field>;

template <auto first, auto... more>
struct CompoundColumn {
  static_assert(sizeof...(more) >= 1 && sizeof...(more) <= 3, "lockstep: a primary_key<> has two to four members");
  static_assert(PlainKeyField<typename Column<first>::Type> && (PlainKeyField<typename Column<more>::Type> && ...),
                "lockstep: each member of a primary_key<> must be a number, an enum, a Fixed, a time or a "
                "FixedString; for other types, use one member that is a struct");
  using Row = typename Column<first>::Row;
  using Type = CompoundKey<Column<first>, Column<more>...>;
  using Traits = KeyTraits<Type>;
  static constexpr bool is_compound = true;

  template <std::size_t... index>
  static consteval bool starts_row(std::index_sequence<index...>) {
    return ((field_name<Row, index> == field_name<Type, index> &&
             field_offsets<Row>[index] == field_offsets<Type>[index]) &&
            ...);
  }
  static_assert(starts_row(std::make_index_sequence<1 + sizeof...(more)>{}),
                "lockstep: the members of a primary_key<> must be the first members of the row, in the same order");

  [[nodiscard]] static Type of(const Row& row) { return {row.*first, row.*more...}; }
  [[nodiscard]] static std::weak_ordering compare(KeyArg<Type> a, KeyArg<Type> b) {
    if constexpr (has_floats<Type>) {
      return order_of_keys<Type>(a, b);
    } else {
      return a <=> b;
    }
  }
  [[nodiscard]] static consteval std::uint64_t id() {
    std::uint64_t hash = Column<first>::id();
    ((hash = hash_word(Column<more>::id(), hash)), ...);
    return hash;
  }
};

template <auto... members, KeyMembers<members...> selector>
struct Column<selector> : CompoundColumn<members...> {};

/// A std::tuple that is an aggregate, and so valid actor state.
template <class First, class... Rest>
struct Chain {
  First first;
  Chain<Rest...> rest;
};
template <class First>
struct Chain<First> {
  First first;
};

template <std::size_t index>
[[nodiscard]] auto& element_of(auto& chain) {
  if constexpr (index == 0) {
    return chain.first;
  } else {
    return element_of<index - 1>(chain.rest);
  }
}

/// Appends the offset of each String in a key, or a part of a key, that starts at `offset`.
template <class T>
void find_strings(std::size_t offset, std::vector<std::uint32_t>& offsets) {
  if constexpr (std::is_same_v<T, String>) {
    offsets.push_back(static_cast<std::uint32_t>(offset));
  } else if constexpr (!std::is_trivially_copyable_v<T> && Container<T>) {
    static_assert(ContainerTraits<T>::kind == "array", "lockstep: a key can hold no container but String and Array");
    using Element = std::remove_cvref_t<decltype(std::declval<const T&>()[0])>;
    for (std::size_t i = 0; i < ContainerTraits<T>::parameter; ++i)
      find_strings<Element>(offset + i * sizeof(Element), offsets);
  } else if constexpr (!std::is_trivially_copyable_v<T>) {
    [&]<class... Fields>(TypeList<Fields...>) {
      std::size_t index = 0;
      (find_strings<std::remove_cv_t<Fields>>(offset + field_offsets<T>[index++], offsets), ...);
    }(FieldTypes<T>{});
  }
}

/// A copy of the fields of a row by which an index sorts it.
template <class... Columns>
struct IndexKey {
  Chain<typename Columns::Type...> fields;

  [[nodiscard]] static IndexKey of(const auto& row) { return {{chain_of<Columns...>(row)}}; }

  /// Compares the first fields with `prefix`, which has one value for each of them.
  template <class... Prefix>
  [[nodiscard]] std::weak_ordering compare(const Prefix&... prefix) const {
    return compare_from<Columns...>(fields, prefix...);
  }
  [[nodiscard]] bool matches(const auto& row) const { return compare(Columns::Traits::view(Columns::of(row))...) == 0; }
  friend bool operator<(const IndexKey& a, const IndexKey& b) {
    return [&]<std::size_t... index>(std::index_sequence<index...>) {
      return a.compare(Columns::Traits::view(element_of<index>(b.fields))...) < 0;
    }(std::index_sequence_for<Columns...>{});
  }

 private:
  template <class First, class... Rest>
  static Chain<typename First::Type, typename Rest::Type...> chain_of(const auto& row) {
    if constexpr (sizeof...(Rest) == 0) {
      return {clone_of(First::of(row))};
    } else {
      return {clone_of(First::of(row)), chain_of<Rest...>(row)};
    }
  }
  template <class First, class... Rest>
  static std::weak_ordering compare_from(const auto& chain, KeyParameter<typename First::Type> value,
                                         const auto&... more) {
    const std::weak_ordering order = First::compare(First::Traits::view(chain.first), value);
    if constexpr (sizeof...(more) != 0) {
      if (order == 0) return compare_from<Rest...>(chain.rest, more...);
    }
    return order;
  }
};

/// The entry of a row whose key is a CompoundColumn.
template <class Primary>
struct KeyedRow {
  typename Primary::Row second;

  [[nodiscard, gnu::always_inline]] friend typename Primary::Type key_in(const KeyedRow& entry) {
    return Primary::of(entry.second);
  }
};

/// A Map whose tree is accessible, so that an index can store references to its entries.
template <class K, class V, class Entry = std::pair<const K, V>>
struct TableMap : BasicMap<TableMap<K, V, Entry>, K, V, MapTree<K, V, false, Entry>> {
  TableMap() = default;
  using BasicMap<TableMap, K, V, MapTree<K, V, false, Entry>>::add;
  using BasicMap<TableMap, K, V, MapTree<K, V, false, Entry>>::index;
};

template <class Primary, class K = typename Primary::Type, class Row = typename Primary::Row>
using RowsOf = TableMap<K, Row, std::conditional_t<Primary::is_compound, KeyedRow<Primary>, std::pair<const K, Row>>>;

template <NameLiteral literal, bool unique, auto... selectors>
struct IndexDeclaration {
  static_assert(sizeof...(selectors) != 0, "lockstep: an index needs a name and at least one field, as in &Order::id");
  static constexpr std::string_view name = literal.text;
  static constexpr bool is_unique = unique;
  using Columns = std::tuple<Column<selectors>...>;
  /// The primary key tells apart the rows that have equal fields.
  template <class Primary>
  using Key = std::conditional_t<unique, IndexKey<Column<selectors>...>, IndexKey<Column<selectors>..., Primary>>;

  [[nodiscard]] static consteval std::uint64_t signature() {
    std::uint64_t hash = unique ? 1 : 2;
    ((hash = hash_word(Column<selectors>::id() * 2 + Column<selectors>::is_descending, hash)), ...);
    return hash;
  }
};

struct ValueOfEntry {
  static const auto& of(const auto& entry) { return entry.second; }
};

template <class Rows>
struct RowOfRef {
  static const auto& of(const auto& entry) {
    return *readable(&block_at<typename Rows::value_type>(entry.second)->second);
  }
};

/// The rows of a Table in the order of one index. It refers to the table.
template <class Entries, class Rows, class Columns>
class IndexView {
  using Row = typename Rows::mapped_type;
  template <std::size_t index>
  using Value = KeyParameter<typename std::tuple_element_t<index, Columns>::Type>;

 public:
  using iterator = EntryPartIterator<typename Entries::const_iterator, RowOfRef<Rows>>;

  explicit IndexView(const Entries& entries) : entries_(&entries) {}

  [[nodiscard]] std::size_t size() const { return entries_->size(); }
  [[nodiscard]] bool empty() const { return entries_->empty(); }
  [[nodiscard]] iterator begin() const { return iterator(entries_->begin()); }
  [[nodiscard]] iterator end() const { return iterator(entries_->end()); }
  /// These two functions trap if the table is empty.
  [[nodiscard]] const Row& front() const { return *begin(); }
  [[nodiscard]] const Row& back() const { return *std::prev(end()); }

  /// The following functions take values for the first fields of the index, or for all of them.
  [[nodiscard]] iterator lower_bound(const Value<0>& first, const auto&... more) const {
    return partition_point([&](const auto& key) { return key.compare(first, more...) < 0; }, more...);
  }
  [[nodiscard]] iterator upper_bound(const Value<0>& first, const auto&... more) const {
    return partition_point([&](const auto& key) { return key.compare(first, more...) <= 0; }, more...);
  }
  [[nodiscard]] std::ranges::subrange<iterator> equal_range(const Value<0>& first, const auto&... more) const {
    return {lower_bound(first, more...), upper_bound(first, more...)};
  }
  /// Returns the first matching row, or null.
  [[nodiscard]] const Row* get_if(const Value<0>& first, const auto&... more) const {
    const iterator found = lower_bound(first, more...);
    return found != end() && found.base()->first.compare(first, more...) == 0 ? &*found : nullptr;
  }

 private:
  [[nodiscard]] iterator partition_point(const auto& is_before, const auto&... more) const {
    static_assert(sizeof...(more) < std::tuple_size_v<Columns>, "lockstep: the lookup has more values than its index");
    return iterator({entries_->index(), entries_->index().partition_point(is_before)});
  }

  const Entries* entries_;
};

}  // namespace detail

/// Makes an index sort a field from the largest value to the smallest.
template <auto member>
inline constexpr detail::DescendingField<member> descending{};

/// Declares an index that sorts the rows by `fields`, and then by primary key. Each field has a key type of Map.
template <detail::NameLiteral name, auto... fields>
struct Index : detail::IndexDeclaration<name, false, fields...> {};

/// Like Index, but no two rows may have the same values in all `fields`.
template <detail::NameLiteral name, auto... fields>
struct UniqueIndex : detail::IndexDeclaration<name, true, fields...> {};

/// Names a primary key of two to four members. They must be the first members of the row, in this order. Write a value
/// of the key in braces, as in `lines.at({order, 1})`. Its type is Table::key_type.
template <auto... members>
inline constexpr detail::KeyMembers<members...> primary_key{};

/// Rows in the actor's arena, sorted by a primary key and by each Index or UniqueIndex in `Indexes`. Rows are const;
/// change one with modify(). An operation on one row takes O(log n) time per index. Use it only inside a handler.
/// `key_selector` is a pointer to the member that is the primary key, or a primary_key<>.
template <auto key_selector, class... Indexes>
class Table {
  static_assert(std::is_member_object_pointer_v<decltype(key_selector)> || detail::selects_members(key_selector),
                "lockstep: the first argument of Table is its primary key, as in Table<&Order::id>");
  using Primary = detail::Column<key_selector>;
  using Rows = detail::RowsOf<Primary>;
  template <class Declared>
  using KeyIn = typename Declared::template Key<Primary>;
  template <class Declared>
  using EntriesOf = detail::TableMap<KeyIn<Declared>, BlockRef>;

 public:
  using Row = typename Primary::Row;
  using Key = typename Rows::Key;  ///< Key parameter type, as in Map.
  using key_type = typename Primary::Type;
  using value_type = Row;
  using const_iterator = detail::EntryPartIterator<typename Rows::const_iterator, detail::ValueOfEntry>;
  using iterator = const_iterator;

  Table() = default;
  /// Omits each row that insert() would reject.
  Table(std::initializer_list<Row> initial) {
    for (const Row& row : initial) insert(detail::clone_of(row));
  }

  [[nodiscard]] Table clone() const {
    Table copy;
    for (const Row& row : *this) static_cast<void>(copy.insert(detail::clone_of(row)));
    return copy;
  }

  [[nodiscard]] static std::conditional_t<Primary::is_compound, key_type, detail::KeyArg<key_type>> key_of(
      const Row& row) {
    return Primary::Traits::view(Primary::of(row));
  }

  [[nodiscard]] std::size_t size() const { return rows().size(); }
  [[nodiscard]] bool empty() const { return rows().empty(); }
  /// The table itself iterates in the order of the primary key.
  [[nodiscard]] iterator begin() const { return iterator(rows().begin()); }
  [[nodiscard]] iterator end() const { return iterator(rows().end()); }
  [[nodiscard]] iterator find(Key key) const { return iterator(rows().find(key)); }
  [[nodiscard]] iterator lower_bound(Key key) const {
    return iterator({rows().index(), rows().index().lower_bound(key)});
  }
  [[nodiscard]] iterator upper_bound(Key key) const {
    return iterator({rows().index(), rows().index().upper_bound(key)});
  }
  [[nodiscard]] bool contains(Key key) const { return rows().contains(key); }
  /// Returns the row, or null if `key` is absent.
  [[nodiscard]] const Row* get_if(Key key) const { return rows().peek(key); }
  /// Traps if `key` is absent.
  [[nodiscard]] const Row& at(Key key) const { return rows().at(key); }

  /// Serves lockstep::Prefetch. The table must not be empty.
  void start_probe(detail::Probe& probe, Key key) const { rows().start_probe(probe, key); }
  /// Serves lockstep::prefetched(). The table must not be empty.
  void run_probes(std::span<const std::remove_cvref_t<detail::KeyArg<key_type>>> keys) const {
    rows().run_probes(keys);
  }

  /// Returns the rows in the order of the index that has this name.
  template <detail::NameLiteral name>
  [[nodiscard]] auto by() const {
    constexpr std::size_t matches = (std::size_t{Indexes::name == name.text} + ... + 0);
    if constexpr (matches != 1)
      detail::compile_error<"by() needs a Table of {0} that declares exactly one index with the name {1}", Row,
                            detail::NamedSubject<name>>();
    constexpr std::size_t number = [] {
      std::size_t before = 0;
      static_cast<void>(((Indexes::name != name.text && ++before < sizeof...(Indexes)) && ...));
      return matches == 0 ? 0 : before;
    }();
    using Declared = std::tuple_element_t<number, std::tuple<Indexes...>>;
    return detail::IndexView<EntriesOf<Declared>, Rows, typename Declared::Columns>(
        detail::element_of<number + 1>(maps_));
  }

  /// Adds a row. Returns false and changes nothing if another row has its primary key or its fields of a UniqueIndex.
  bool insert(Row row) {
    const auto place = rows().index().find_place(key_of(row));
    bool is_taken = !place.ref.is_null();
    for_each_index([&]<class Declared>(Declared, auto& entries, auto) {
      if constexpr (Declared::is_unique) is_taken = is_taken || entries.contains(KeyIn<Declared>::of(row));
    });
    if (is_taken) return false;
    const key_type key = detail::clone_of(Primary::of(row));
    const BlockRef ref = maps_.first.add(Primary::Traits::view(key), place, std::move(row)).ref;
    for_each_index([&]<class Declared>(Declared, auto& entries, auto) {
      detail::require(entries.try_emplace(KeyIn<Declared>::of(row_at(ref)), ref).second, index_mismatch);
    });
    return true;
  }

  /// Calls `change(row)` with a mutable row, updates the indexes, and returns the row. Traps if `key` is absent, or if
  /// `change` alters the primary key or violates a UniqueIndex. `change` must not erase or modify the same row through
  /// the table.
  template <class Change>
  const Row& modify(Key key, Change&& change) {
    const BlockRef ref = rows().index().find_place(key).ref;
    detail::require(!ref.is_null(), "modify() was called with a key that is not in the Table");
    return modify_at(ref, change);
  }
  /// These two functions need no search. They take an iterator of the table, or of one of its indexes.
  template <class Change>
  const Row& modify(iterator row, Change&& change) {
    return modify_at(rows().index().checked(row.base().position_in(rows().index())).ref, change);
  }
  template <class Entry, class Change>
  const Row& modify(detail::EntryPartIterator<Entry, detail::RowOfRef<Rows>> row, Change&& change) {
    bool is_own = false;
    for_each_index([&]<class Declared>(Declared, const auto& entries, auto) {
      if constexpr (std::is_same_v<Entry, typename EntriesOf<Declared>::const_iterator>)
        is_own = is_own || row.base().belongs_to(entries.index());
    });
    detail::require(is_own, "iterator belongs to another Table");
    return modify_at(row.base()->second, change);
  }

  /// Removes a row and its index entries. Returns 1, or 0 if `key` is absent.
  std::size_t erase(Key key) {
    const iterator row = find(key);
    if (row == end()) return 0;
    erase(row);
    return 1;
  }
  iterator erase(iterator row) {
    const BlockRef ref = row.base().position_in(rows().index()).ref;
    for_each_index([&]<class Declared>(Declared, auto& entries, auto) {
      detail::require(erase_entry(entries, KeyIn<Declared>::of(*row), ref), index_mismatch);
    });
    return iterator(maps_.first.erase(row.base()));
  }
  /// Removes the row at an iterator of an index. Returns the next position in that index.
  template <class Entry>
  auto erase(detail::EntryPartIterator<Entry, detail::RowOfRef<Rows>> row) {
    const auto next = std::next(row);
    erase(key_of(*row));
    return next;
  }
  /// Removes the rows for which `predicate(row)` is true. Returns the number removed.
  template <class Predicate>
  std::size_t erase_if(Predicate&& predicate) {
    const std::size_t before = size();
    for (iterator row = begin(); row != end();) row = predicate(*row) ? erase(row) : std::next(row);
    return before - size();
  }
  void clear() noexcept { *this = Table(); }

  /// Calls `visit(row)` for at most `limit` rows after `cursor`. Returns true and resets the cursor if no rows remain.
  /// `visit` may insert, modify and erase rows. See cursor.hpp.
  template <class Visit>
  bool sweep(Cursor<key_type>& cursor, std::size_t limit, Visit&& visit) {
    return maps_.first.sweep(cursor, limit, [&](const key_type&, const Row& row) { visit(row); });
  }

  /// Lists the layouts of the indexes for a StateDescriptor.
  template <class Layout>
  static void describe_indexes(std::vector<Layout>& layouts) {
    (detail::find_strings<decltype(KeyIn<Indexes>::fields)>(
         0, layouts.emplace_back(Layout{sizeof(KeyIn<Indexes>)}).string_offsets),
     ...);
  }

  friend bool operator==(const Table& a, const Table& b) { return a.size() == b.size() && std::ranges::equal(a, b); }

 private:
  static constexpr const char* index_mismatch =
      "a row of a Table differs from its index; change rows only with modify()";

  /// Returns false unless the entry with this key leads to `row`. An index must never outlive a row that it refers to.
  [[nodiscard]] static bool erase_entry(auto& entries, const auto& key, BlockRef row) {
    const auto found = std::as_const(entries).find(key);
    if (found == entries.cend() || found->second != row) return false;
    entries.erase(found);
    return true;
  }

  [[nodiscard]] const Rows& rows() const { return maps_.first; }
  [[nodiscard]] static const Row& row_at(BlockRef ref) {
    return detail::block_at<typename Rows::value_type>(ref)->second;
  }

  /// Returns `first`, followed by the row's key in each of these indexes.
  template <class... Declared, class First>
  [[nodiscard]] static detail::Chain<First, KeyIn<Declared>...> keys_of(First first, [[maybe_unused]] const Row& row) {
    if constexpr (sizeof...(Declared) == 0) {
      return {std::move(first)};
    } else {
      return [&]<class Next, class... Later>(TypeList<Next, Later...>) -> detail::Chain<First, KeyIn<Declared>...> {
        return {std::move(first), keys_of<Later...>(KeyIn<Next>::of(row), row)};
      }(TypeList<Declared...>{});
    }
  }

  /// Calls visit(declaration, entries, position) for each index. `position` is a constant: its place in a Chain.
  void for_each_index([[maybe_unused]] const auto& visit) {
    [&]<std::size_t... number>(std::index_sequence<number...>) {
      (visit(Indexes{}, detail::element_of<number + 1>(maps_), std::integral_constant<std::size_t, number + 1>{}), ...);
    }(std::index_sequence_for<Indexes...>{});
  }

  const Row& modify_at(BlockRef ref, auto& change) {
    const Row& row = row_at(ref);
    using detail::key_in;
    const Key key = key_in(*detail::block_at<typename Rows::value_type>(ref));
    const auto before = keys_of<Indexes...>(std::size_t{0}, row);
    try {
      change(detail::writable(row));
    } catch (...) {
      // The handler may catch the exception.
      if (detail::pending_trap() == TrapKind::none) reindex(ref, key, before);
      throw;
    }
    reindex(ref, key, before);
    return row;
  }

  void reindex(BlockRef ref, Key key, const auto& before) {
    const auto& entry = *detail::block_at<typename Rows::value_type>(ref);
    detail::require(Primary::compare(key, key_of(entry.second)) == 0,
                    "modify() must not change the primary key; erase the row and insert another");
    for_each_index([&]<class Declared>(Declared, auto& entries, auto position) {
      const auto& old_key = detail::element_of<position>(before);
      if (old_key.matches(entry.second)) return;
      detail::require(erase_entry(entries, old_key, ref), "the argument of modify() erased or modified its own row");
      detail::require(entries.try_emplace(KeyIn<Declared>::of(entry.second), ref).second,
                      "modify() gave two rows the same fields in a UniqueIndex");
    });
  }

  detail::Chain<Rows, EntriesOf<Indexes>...> maps_;  // Tools read the first map, and ignore the indexes.
};

template <auto key_selector, class... Indexes>
struct ContainerTraits<Table<key_selector, Indexes...>> {
  using Primary = detail::Column<key_selector>;
  static constexpr std::string_view kind = Primary::is_compound ? "table/2" : "table/1";
  /// Changes with the fields of the primary key or of any index.
  static constexpr std::uint64_t parameter = [] {
    std::uint64_t hash = Primary::id();
    ((hash = detail::hash_word(Indexes::signature(), hash)), ...);
    return hash;
  }();
  using Elements = TypeList<typename Primary::Type, typename Primary::Row>;
};

}  // namespace lockstep
