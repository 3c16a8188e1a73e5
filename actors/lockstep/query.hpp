// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Query is the context of a read-only handler, `void on(const M&, Query&) const`. Queries run between batches of
/// writes and are not journaled. A Query is valid only during the call, on the thread that runs the handler.

#include <cstddef>
#include <functional>
#include <iterator>
#include <optional>
#include <ranges>
#include <type_traits>

#include "lockstep/actor_index.hpp"
#include "lockstep/context.hpp"
#include "lockstep/detail/compile_error.hpp"
#include "lockstep/detail/elements.hpp"
#include "lockstep/migrate.hpp"

namespace lockstep {

/// The second argument of a read-only handler: `void on(const M&, Query&) const`. The runtime creates it, and it is
/// valid only during that call, on that thread. To read other actors, take a GlobalQuery instead.
class Query {
 public:
  Query(const Delivery& delivery, EffectStage& stage) : delivery_(delivery), stage_(stage) {}
  Query(const Query&) = delete;
  Query& operator=(const Query&) = delete;

  /// Returns the time at which the query arrived, but no earlier time than that of the last executed batch. The time
  /// stops just before the deadline of a timer that has not fired. In may_read(), returns the time of that batch.
  [[nodiscard]] Time now() const { return Time(Duration(delivery_.stamp_ns)); }
  /// Returns the address of the actor whose handler is running.
  [[nodiscard]] const Address& self() const { return delivery_.target; }
  /// Returns the client that is reading, or `anonymous` if it presented no credential.
  [[nodiscard]] Principal principal() const { return delivery_.principal; }

  /// Replies to the client with an M. Pass one argument per field of M in schema order, or named fields.
  template <Message M, class... Args>
  void reply(const Args&... fields) {
    stage_.add<M>(fields...);
  }
  template <Message M>
  void reply(const Fields<M>& named) {
    detail::with_arguments<M>(named, [&](const auto&... fields) { reply<M>(fields...); });
  }

  /// Refuses the query with the error M, as Context::refuse() does.
  template <Message M, class... Args>
  void refuse(const Args&... fields) {
    stage_.refuse<M>(fields...);
  }
  template <Message M>
  void refuse(const Fields<M>& named) {
    detail::with_arguments<M>(named, [&](const auto&... fields) { refuse<M>(fields...); });
  }

  LOCKSTEP_EXPLAIN_NAMED_FIELDS(reply);
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(refuse);

 private:
  friend struct detail::ReplyCheck;

  const Delivery& delivery_;
  EffectStage& stage_;
};

namespace detail {

/// Gives read access to one actor at a time.
class ActorOpener {
 public:
  /// Returns an actor's struct, or null if there is no such actor. Containers use that actor's arena until close().
  [[nodiscard]] virtual const std::byte* open(const Address& actor) = 0;
  virtual void close() = 0;

 protected:
  ~ActorOpener() = default;
};

/// Gives a GlobalQuery or GlobalInvariants access to all actors.
class ActorSource : public ActorOpener {
 public:
  /// Returns the first actor of the same type at or after `from`, or null. A query can use it only for listable types.
  [[nodiscard]] virtual const Address* next(const Address& from, bool is_inclusive) const = 0;

 protected:
  ~ActorSource() = default;
};

/// What a GlobalQuery reads.
class QuerySource : public ActorSource, public IndexSource {
 protected:
  ~QuerySource() = default;
};

template <class Actor>
concept Listable = Actor::listable;

/// Holds for a type that is neither a container nor an obvious reference to one.
template <class T>
concept Detached = is_one_of<T, std::string_view, const char*> ||
                   (std::copy_constructible<T> && !std::input_or_output_iterator<T> && !std::ranges::view<T> &&
                    std::same_as<T, std::unwrap_reference_t<T>>);

/// Keeps one actor open.
template <class Actor>
class OpenActor {
 public:
  OpenActor(ActorOpener& source, const Address& actor) : source_(source), root_(source.open(actor)) {}
  ~OpenActor() {
    if (exists()) source_.close();
  }
  OpenActor(const OpenActor&) = delete;
  OpenActor& operator=(const OpenActor&) = delete;

  [[nodiscard]] bool exists() const { return root_ != nullptr; }
  [[nodiscard]] const Actor& state() const { return *readable(std::launder(reinterpret_cast<const Actor*>(root_))); }

 private:
  ActorOpener& source_;
  const std::byte* root_;
};

template <class Actor, class Reader, class... Arguments>
[[nodiscard]] auto read_actor(ActorOpener& source, const Address& address, Reader reader, Arguments... arguments) {
  using Result = std::remove_cvref_t<std::invoke_result_t<Reader, const Actor&, Arguments...>>;
  static_assert(!std::is_class_v<Reader> || std::is_empty_v<Reader>,
                "lockstep: the lambda of read() must not capture; pass plain values as further arguments of read()");
  static_assert(Detached<Result> && (Detached<Arguments> && ...),
                "lockstep: read() takes and returns only plain values; copy what you need out of the container");
  const OpenActor<Actor> actor(source, address);
  if (!actor.exists()) return std::optional<Result>();
  return std::optional<Result>(std::in_place, std::invoke(reader, actor.state(), arguments...));
}

}  // namespace detail

/// The result of GlobalQuery::list(): a lazy range of keys. It is its own iterator.
template <class Key>
class KeyList : public std::ranges::view_base {
 public:
  using value_type = Key;
  using difference_type = std::ptrdiff_t;

  KeyList() = default;
  KeyList(const detail::ActorSource& source, const Address& from) : source_(&source), at_(source.next(from, true)) {}

  [[nodiscard]] KeyList begin() const { return *this; }
  [[nodiscard]] std::default_sentinel_t end() const { return {}; }
  [[nodiscard]] value_type operator*() const {
    if constexpr (std::same_as<Key, std::string_view>) {
      return at_->string_key.view();
    } else {
      return at_->key;
    }
  }
  KeyList& operator++() {
    at_ = source_->next(*at_, false);
    return *this;
  }
  KeyList operator++(int) { return std::exchange(*this, ++KeyList(*this)); }
  bool operator==(std::default_sentinel_t) const { return at_ == nullptr; }
  bool operator==(const KeyList& other) const { return at_ == other.at_; }

 private:
  const detail::ActorSource* source_ = nullptr;
  const Address* at_ = nullptr;
};

/// The context of a query that reads other actors, `void on(const M&, GlobalQuery&) const`. The query sees all actors
/// after the same batch. No handler runs on the node meanwhile, so keep it short. `query_timeout_ms` bounds each query.
class GlobalQuery : public Query {
 public:
  GlobalQuery(const Delivery& delivery, EffectStage& stage, detail::QuerySource* source)
      : Query(delivery, stage), source_(source) {}

  /// Returns `reader(actor's struct, arguments...)`, or nullopt if the actor does not exist. `reader` is a const member
  /// function, a pointer to a field, or a lambda without captures:
  ///
  ///     q.read(ref<Book>("AAPL"), &Book::best_bid)
  ///     q.read(ref<Account>(7), [](const Account& a, std::uint64_t id) { return a.orders.contains(id); }, id)
  ///
  /// A container can be used only while its own actor is being read. The arguments and the result must therefore be
  /// plain values, and not containers, iterators or lazy views. A std::string_view stays valid during the query.
  template <class Actor, class Key, class Reader, class... Arguments>
  [[nodiscard]] auto read(Ref<Actor, Key> actor, Reader reader, Arguments... arguments) const {
    return detail::read_actor<Actor>(*source_, actor.address(), reader, arguments...);
  }

  /// Returns the keys of the actors of a type in order, starting at the first that is at least `from`. A string stays
  /// valid during the query. The type must declare `static constexpr bool listable = true`. Each step takes O(log n).
  /// To page, return the first key that the reply has no room for, and let the client pass it as `from`.
  template <class Actor>
    requires(detail::key_rule<Actor>().is_integer())
  [[nodiscard]] KeyList<std::uint64_t> list(std::uint64_t from = 0) const {
    return {source<Actor>(), {detail::actor_id<Actor>, 0, from}};
  }
  /// Lists string or UUID keys, which compare as unsigned bytes. `from` need not be a valid key.
  template <class Actor>
    requires(!detail::key_rule<Actor>().is_integer())
  [[nodiscard]] KeyList<std::string_view> list(std::string_view from = {}) const {
    const std::string_view prefix = from.substr(0, std::min(max_key_bytes, from.find('\0')));
    // An actor whose key is the prefix precedes `from` if the prefix is shorter.
    return {source<Actor>(), {detail::actor_id<Actor>, 0, prefix == from ? 0 : UINT64_MAX, StringKey::of(prefix)}};
  }

  /// Returns the keys of the actors of a type as an IndexRange, in the order of one of the type's Indexes:
  ///
  ///     q.by<Player, "score">() | std::views::take(10)
  ///     q.by<Offer, "price">().from(low).through(high)
  template <class Actor, detail::NameLiteral name>
  [[nodiscard]] auto by() const {
    if constexpr (!detail::HasIndexes<Actor>)
      detail::compile_error<"by() needs an index; add `using Indexes = lockstep::Indexes<...>;` to {0}", Actor>();
    using Table = detail::IndexTable<Actor>;
    constexpr auto index =
        static_cast<std::uint32_t>(std::ranges::find(Table::names, std::string_view(name.text)) - Table::names.begin());
    if constexpr (index == Table::names.size())
      detail::compile_error<"the Indexes of {0} have no index with the name {1}; correct the name, or add the index",
                            Actor, detail::NamedSubject<name>>();
    using Key = std::conditional_t<detail::key_rule<Actor>().is_integer(), std::uint64_t, std::string_view>;
    return IndexRange<Key, typename Table::template Columns<index>>(*source_, detail::actor_id<Actor>, index);
  }

 private:
  template <class Actor>
  [[nodiscard]] const detail::ActorSource& source() const {
    if constexpr (!detail::Listable<Actor>)
      detail::compile_error<"list() needs an index of the actors; add `static constexpr bool listable = true;` to {0}",
                            Actor>();
    return *source_;
  }

  detail::QuerySource* source_;
};

}  // namespace lockstep
