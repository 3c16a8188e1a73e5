// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Prefetch hints name the entries that a message will use. The runtime then searches for the entries of several
/// messages at once, before it runs their handlers, so that the cache misses overlap. This pays once the state is
/// larger than the CPU's cache.
///
///     lockstep::Map<std::uint64_t, std::int64_t> accounts;
///     using Prefetches = lockstep::Prefetches<lockstep::Prefetch<&Branch::accounts, &Deposit::account>>;
///
/// A hint is a declaration and not a function, so it cannot write, send or fail. A wrong or missing hint costs only
/// time. Hints are not part of the manifest.
///
/// A handler that walks a long vector prefetches for itself, with prefetched().

#include <algorithm>
#include <array>
#include <cstddef>
#include <functional>
#include <iterator>
#include <string_view>
#include <tuple>
#include <type_traits>
#include <utility>

#include "lockstep/address.hpp"
#include "lockstep/detail/field_arguments.hpp"
#include "lockstep/detail/found_entries.hpp"
#include "lockstep/detail/probe.hpp"
#include "lockstep/receives.hpp"

namespace lockstep {

/// The arguments are first the fields that lead from the actor to a Map, HashMap or Table. Then follow the getters of a
/// message that give the key: one for a plain key, or one for each field of a struct.
///
/// One getter may return a vector. The hint then names a key for each of its first 16 elements. If the elements are
/// tables or structs, their getters follow that of the vector:
///
///     lockstep::Prefetch<&Warehouse::stock, &NewOrder::lines, &Line::item>
template <auto... selectors>
struct Prefetch {};

/// Names an actor that the transaction of a message will invoke or read. `getter` is the message's getter for its key:
///
///     lockstep::PrefetchActor<Wallet, &Pay::to>
template <class Actor, auto getter>
struct PrefetchActor {};

/// An actor type lists its hints after the fields that they name. A message may have up to four.
template <class... Hints>
struct Prefetches {};

namespace detail {

inline constexpr std::size_t max_hints_per_message = 4;
inline constexpr std::size_t max_keys_per_hint = 16;

/// The size of a group of prefetched(). The searches for two keys of each element run together.
inline constexpr std::size_t lookahead_elements = probe_group_size / 2;

/// Below these limits, prefetched() has too little to overlap, or the container probably stays in the cache.
inline constexpr std::size_t min_lookahead_elements = 4;
inline constexpr std::size_t min_lookahead_entries = 1024;

template <class T>
concept HasProbes = requires { &T::start_probe; };

/// Describes a selector of a Prefetch. This is the case of a field.
template <class Selector>
struct Getter {
  using Owner = void;
  using Element = void;
  static constexpr bool is_list = false;
};
template <class Result, class Message>
struct Getter<Result (Message::*)() const> : Getter<void> {
  using Owner = Message;
};
template <class Result, class Message>
  requires instance_of<std::remove_cvref_t<std::remove_pointer_t<Result>>, flatbuffers::Vector>
struct Getter<Result (Message::*)() const> {
  using Owner = Message;
  using Element = std::remove_cvref_t<std::remove_pointer_t<decltype(std::declval<Result>()->Get(0))>>;
  static constexpr bool is_list = true;
};

/// Returns a part of a key unchanged, except that a text is cut to fit a FixedString, because a hint must not fail.
template <class Key, std::size_t index, class Part>
Part cut_to_fit(Part part) {
  if constexpr (std::is_aggregate_v<Key> && std::is_same_v<Part, std::string_view>) {
    using Field = std::remove_cvref_t<decltype(*with_fields(std::declval<const Key&>(), SelectField<index>{}).field)>;
    constexpr bool is_fixed_string = requires { Field::capacity(); };
    static_assert(is_fixed_string || !std::is_aggregate_v<Field>,
                  "lockstep: a text of a Prefetch must go to a string that is a direct field of the key");
    if constexpr (is_fixed_string) return part.substr(0, Field::capacity());
  }
  return part;
}

/// Converts the result of a getter to a part of a key.
template <class Value>
auto key_part(Value value) {
  if constexpr (requires { value->string_view(); }) {
    return value == nullptr ? std::string_view() : value->string_view();
  } else {
    return value;
  }
}

template <class Declared>
struct Hint;
template <auto... selectors>
struct Hint<Prefetch<selectors...>> {
  static constexpr bool names_actor = false;
  static constexpr std::tuple all{selectors...};
  static constexpr std::size_t fields = (std::size_t{std::is_member_object_pointer_v<decltype(selectors)>} + ... + 0);
  template <std::size_t index>
  using GetterAt =
      Getter<std::tuple_element_t<std::min(index, sizeof...(selectors) - 1), std::remove_const_t<decltype(all)>>>;
  using Message = typename GetterAt<fields>::Owner;
  static_assert(fields != 0 && !std::is_void_v<Message>,
                "lockstep: Prefetch needs a field and a getter, as in Prefetch<&Branch::accounts, &Deposit::account>");

  static constexpr std::array is_list{Getter<decltype(selectors)>::is_list...};
  static constexpr auto lists = std::ranges::count(is_list, true);
  static_assert(lists <= 1, "lockstep: only one getter of a Prefetch may return a vector");
  static constexpr auto list_index = static_cast<std::size_t>(std::ranges::find(is_list, true) - is_list.begin());
  using Element = typename GetterAt<list_index>::Element;
  /// True if the vector holds tables or structs. Its own getter then gives no part of the key.
  static constexpr bool has_objects = lockstep::Message<Element>;
  static constexpr std::size_t key_parts = sizeof...(selectors) - fields - (has_objects ? 1 : 0);
  static_assert(std::is_void_v<Message> ||
                    (is_one_of<typename Getter<decltype(selectors)>::Owner, void, Message, Element> && ...),
                "lockstep: all getters of a Prefetch must belong to one message");

  template <std::size_t depth = 0>
  static const auto& container_in(const auto& object) {
    if constexpr (depth == fields) {
      return object;
    } else {
      constexpr auto field = std::get<depth>(all);
      return container_in<depth + 1>(object.*field);
    }
  }
  template <std::size_t part>
  static auto get(const Message& message, [[maybe_unused]] const auto& element) {
    constexpr std::size_t index = fields + part + (has_objects && fields + part >= list_index ? 1 : 0);
    constexpr auto getter = std::get<index>(all);
    if constexpr (index == list_index) {
      return key_part(element);
    } else if constexpr (index > list_index && std::is_same_v<typename GetterAt<index>::Owner, Element>) {
      return key_part((element->*getter)());
    } else {
      return key_part((message.*getter)());
    }
  }

  template <class Key, std::size_t... part>
  static Key key_of(const Message& message, const auto& element, std::index_sequence<part...>) {
    constexpr bool is_complete = [] {
      if constexpr (std::is_aggregate_v<Key> || HasDeclaredFields<Key>) return field_count<Key> == key_parts;
      return key_parts == 1;
    }();
    constexpr bool fits = is_complete && requires { Key{get<part>(message, element)...}; };
    static_assert(fits,
                  "lockstep: the getters of a Prefetch do not give the container's key; name one getter for each field "
                  "of the key, with the same type");
    if constexpr (fits) return Key{cut_to_fit<Key, part>(get<part>(message, element))...};
    return {};
  }

  /// Starts a probe at `next` for each key, and returns their end.
  static Probe* start(const auto& actor, const Message& message, Probe* next) {
    const auto& container = container_in(actor);
    using Container = std::remove_cvref_t<decltype(container)>;
    static_assert(HasProbes<Container>, "lockstep: the last field of a Prefetch must be a Map, a HashMap or a Table");
    if constexpr (HasProbes<Container>) {
      if (container.empty()) return next;
      using Key = std::remove_cvref_t<KeyArg<typename Container::key_type>>;
      const auto start_one = [&](const auto& element) {
        container.start_probe(*next++, key_of<Key>(message, element, std::make_index_sequence<key_parts>{}));
      };
      if constexpr (lists == 0) {
        start_one(nullptr);
      } else if (const auto* const list = (message.*std::get<list_index>(all))()) {
        for (flatbuffers::uoffset_t i = 0; i < list->size() && i < max_keys_per_hint; ++i) start_one(list->Get(i));
      }
    }
    return next;
  }
};

template <class Actor, auto getter>
struct Hint<PrefetchActor<Actor, getter>> {
  static constexpr bool names_actor = true;
  using Message = typename Getter<decltype(getter)>::Owner;
  static_assert(!std::is_void_v<Message> && !Getter<decltype(getter)>::is_list,
                "lockstep: PrefetchActor needs the getter of one key, as in PrefetchActor<Wallet, &Pay::to>");

  static ShortAddress address_in(const auto& message) { return ref<Actor>((message.*getter)()).address(); }
};

template <class A, class... Hints>
consteval bool handles_hinted_messages(Prefetches<Hints...>) {
  return ((std::is_void_v<typename Hint<Hints>::Message> || Lists<A, typename Hint<Hints>::Message>) && ...);
}

template <class M, class... Hints>
consteval std::size_t count_hints(Prefetches<Hints...>) {
  return (std::size_t{std::is_same_v<typename Hint<Hints>::Message, M>} + ... + 0);
}

template <class M, class... Hints>
consteval std::size_t count_actor_hints(Prefetches<Hints...>) {
  return (std::size_t{std::is_same_v<typename Hint<Hints>::Message, M> && Hint<Hints>::names_actor} + ... + 0);
}

template <class M, class... Hints>
ShortAddress* name_actors(Prefetches<Hints...>, const M& message, ShortAddress* next) {
  const auto name = [&]<class Each>(Each) {
    if constexpr (std::is_same_v<typename Each::Message, M> && Each::names_actor) *next++ = Each::address_in(message);
  };
  (name(Hint<Hints>{}), ...);
  return next;
}

template <class M, class... Hints>
Probe* start_probes(Prefetches<Hints...>, const auto& actor, const M& message, Probe* next) {
  const auto start = [&]<class Each>(Each) {
    if constexpr (std::is_same_v<typename Each::Message, M> && !Each::names_actor)
      next = Each::start(actor, message, next);
  };
  (start(Hint<Hints>{}), ...);
  return next;
}

/// Collects the keys that are to be searched together in one container.
template <class Container>
class KeyGroup {
 public:
  using Key = std::remove_cvref_t<KeyArg<typename Container::key_type>>;

  explicit KeyGroup(const Container& container) : container_(container) {}

  [[nodiscard]] bool is_worth_searching() const { return container_.size() >= min_lookahead_entries; }

  /// Returns the space for `count` more keys.
  [[nodiscard]] Key* extend(std::size_t count) {
    if (size_ + count > probe_group_size) search();
    return keys_ + std::exchange(size_, size_ + count);
  }

  void search() {
    // prefetched() reports any other key as an error.
    if constexpr (BytewiseCopyable<Key>) {
      if (size_ != 0) container_.run_probes({keys_, size_});
    }
    size_ = 0;
  }

 private:
  const Container& container_;
  std::size_t size_ = 0;
  Key keys_[probe_group_size];
};

/// The result of prefetched(). `Elements` is a reference unless the vector was a temporary. The probes of a group end
/// before the loop gets its first element, so the loop may change the containers.
template <class Elements, class... Arguments>
class Lookahead {
  using Index = decltype(std::declval<Elements>().size());

 public:
  class Iterator {
   public:
    using value_type = std::remove_cvref_t<decltype(std::declval<Elements>()[0])>;
    using difference_type = std::ptrdiff_t;

    explicit Iterator(const Lookahead& range) : range_(&range) {}

    decltype(auto) operator*() const { return range_->element(index_); }
    Iterator& operator++() {
      ++index_;
      if (index_ % lookahead_elements == 0) range_->prefetch_group(index_);
      return *this;
    }
    void operator++(int) { ++*this; }
    bool operator==(std::default_sentinel_t) const { return index_ == range_->size_; }

   private:
    const Lookahead* range_;
    std::size_t index_ = 0;
  };

  explicit Lookahead(Elements&& elements, const Arguments&... arguments)
      : elements_(std::forward<Elements>(elements)), size_(elements_.size()), arguments_(arguments...) {}
  Lookahead(const Lookahead&) = default;
  Lookahead(Lookahead&&) = default;
  ~Lookahead() { found_entries.clear(); }

  [[nodiscard]] Iterator begin() const {
    prefetch_group(0);
    return Iterator(*this);
  }
  [[nodiscard]] std::default_sentinel_t end() const { return {}; }

 private:
  [[nodiscard]] decltype(auto) element(std::size_t index) const {
    return std::as_const(elements_)[static_cast<Index>(index)];
  }

  void prefetch_group(std::size_t first) const {
    found_entries.clear();
    if (size_ - first < min_lookahead_elements) return;
    std::apply([&](const auto&... arguments) { this->follow(first, arguments...); }, arguments_);
  }
  template <class Container, class... Rest>
  void follow(std::size_t first, const Container& container, const Rest&... rest) const {
    KeyGroup<Container> group(container);
    collect(first, group, rest...);
  }
  /// Follows the arguments from `next` on. `group` belongs to the latest container before them.
  template <class Next, class... Rest>
  void collect(std::size_t first, auto& group, const Next& next, const Rest&... rest) const {
    if constexpr (HasProbes<Next>) {
      group.search();
      follow(first, next, rest...);
    } else {
      if (group.is_worth_searching()) add_keys(first, group, next);
      collect(first, group, rest...);
    }
  }
  void collect(std::size_t, auto& group) const { group.search(); }

  template <class Group, class KeyOf>
  void add_keys(std::size_t first, Group& group, const KeyOf& key_of) const {
    using Key = typename Group::Key;
    using Given = decltype(key_part(std::invoke(key_of, element(first))));
    // Only numbers are converted. A view of a returned string would dangle, and a key with a String would allocate.
    constexpr bool is_key = std::is_class_v<Key> ? std::is_same_v<Given, Key> : requires(Given given) { Key{given}; };
    constexpr bool fits = is_key && BytewiseCopyable<Key>;
    static_assert(fits,
                  "lockstep: a function of prefetched() must return the container's key, or a std::string_view for a "
                  "text; a struct that contains a String cannot be prefetched");
    if constexpr (fits) {
      const std::size_t count = std::min(size_ - first, lookahead_elements);
      Key* const keys = group.extend(count);
      for (std::size_t i = 0; i != count; ++i) keys[i] = key_part(std::invoke(key_of, element(first + i)));
    }
  }

  Elements elements_;
  std::size_t size_;
  std::tuple<std::conditional_t<HasProbes<Arguments>, const Arguments&, std::decay_t<Arguments>>...> arguments_;
};

/// Returns true if the arguments start with a container, and a function follows each container.
template <class... Arguments>
consteval bool has_keys_for_each_container() {
  constexpr std::array is_container{HasProbes<Arguments>..., true};
  return sizeof...(Arguments) != 0 && is_container[0] &&
         std::adjacent_find(is_container.begin(), is_container.end(), std::logical_and()) == is_container.end();
}

}  // namespace detail

/// Returns an input range over `elements` that looks ahead: before each group of 32 elements, it loads their entries
/// into the CPU's cache, so that the cache misses overlap. The loop then gets a HashMap's entries without a second
/// search. Use it only inside a handler or a query.
///
///     for (const Move* move : lockstep::prefetched(*m.moves(), accounts, &Move::from, &Move::to)) apply(*move);
///
/// `elements` is a vector of a message, or anything else with size() and operator[]. It must not change during the
/// loop. `arguments` is a Map, HashMap or Table, and then one function for each key that an element will look up in it.
/// More containers may follow, each with its functions. The loop may change the containers, but not destroy them.
///
/// A function is a getter, or a lambda that takes an element. It may be called before the loop has validated the
/// element, or not at all, so it must not fail or have side effects. The searches only read, and never trap.
template <class Elements, class... Arguments>
[[nodiscard]] auto prefetched(Elements&& elements, const Arguments&... arguments) {
  static_assert(
      detail::has_keys_for_each_container<Arguments...>(),
      "lockstep: prefetched() needs a Map, a HashMap or a Table and then the functions that give its keys, as "
      "in prefetched(*m.moves(), accounts, &Move::from)");
  return detail::Lookahead<Elements, Arguments...>(std::forward<Elements>(elements), arguments...);
}

}  // namespace lockstep
