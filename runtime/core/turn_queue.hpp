// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The queue in which clients wait for a resource of one thread. Clients take turns, and so do the entries of
/// each client, so more connections or subscriptions do not give a client more. Clients are hashed to a fixed number of
/// queues (McKenney, "Stochastic Fairness Queueing", INFOCOM 1990). A stranger may have many addresses, so all clients
/// that have not authenticated share every second turn.
///
/// The queue is intrusive, and never allocates. Not thread-safe.

#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>

namespace lockstep {

/// Identifies a client in a TurnQueue. ClientShares::client_of() returns it.
struct TurnTaker {
  std::uint64_t hash = 0;  ///< Of its principal, or else of its address. A client must be unable to choose it.
  bool is_authenticated = false;
};

/// An entry's place in a TurnQueue.
template <class Entry>
struct TurnLink {
  Entry* previous = nullptr;
  Entry* next = nullptr;
  std::uint32_t client = 0;

  [[nodiscard]] bool is_queued() const { return next != nullptr; }
};

/// `link_of` is a member or a function that gives an entry's TurnLink. An entry must keep its address while it is
/// queued.
template <class Entry, auto link_of>
class TurnQueue {
 public:
  [[nodiscard]] bool empty() const { return size_ == 0; }

  /// Adds an entry that is not in the queue.
  void push(Entry& entry, const TurnTaker& taker) {
    const std::uint32_t first = taker.is_authenticated ? 0 : clients_per_group;
    const std::uint32_t index = first + static_cast<std::uint32_t>(taker.hash % clients_per_group);
    Client& client = clients_[index];
    if (client.current == nullptr) link_last(groups_[index / clients_per_group], client, &Client::turn);
    link_last(client.current, entry, link_of);
    std::invoke(link_of, entry).client = index;
    ++size_;
  }
  void remove(Entry& entry) {
    const std::uint32_t index = std::invoke(link_of, entry).client;
    Client& client = clients_[index];
    unlink(client.current, entry, link_of);
    if (client.current == nullptr) unlink(groups_[index / clients_per_group], client, &Client::turn);
    --size_;
  }

  /// Returns the entry whose turn it is. The queue must not be empty.
  [[nodiscard]] Entry& front() {
    if (groups_[group_] == nullptr) group_ ^= 1U;
    served_ = groups_[group_];
    return *served_->current;
  }
  /// Returns front(), and moves it behind the other entries of its client.
  Entry& next() {
    Entry& entry = front();
    served_->current = std::invoke(link_of, entry).next;
    return entry;
  }
  /// Moves the current client to the back if it has had a turn, and goes on with the other group.
  void change_client() {
    if (served_ != nullptr && served_ == groups_[group_]) groups_[group_] = served_->turn.next;
    group_ ^= 1U;
  }

 private:
  struct Client {
    TurnLink<Client> turn;
    Entry* current = nullptr;
  };
  static constexpr std::uint32_t clients_per_group = 1024;

  // These two functions change the circular list that starts at `first`.
  template <class Item>
  static void link_last(Item*& first, Item& item, auto place) {
    TurnLink<Item>& own = std::invoke(place, item);
    own = first != nullptr ? TurnLink<Item>{std::invoke(place, *first).previous, first} : TurnLink<Item>{&item, &item};
    std::invoke(place, *own.previous).next = &item;
    std::invoke(place, *own.next).previous = &item;
    if (first == nullptr) first = &item;
  }
  template <class Item>
  static void unlink(Item*& first, Item& item, auto place) {
    TurnLink<Item>& own = std::invoke(place, item);
    if (first == &item) first = own.next != &item ? own.next : nullptr;
    std::invoke(place, *own.previous).next = own.next;
    std::invoke(place, *own.next).previous = own.previous;
    own = {};
  }

  std::size_t size_ = 0;
  std::array<Client*, 2> groups_ = {};  ///< The current one of the authenticated clients, and of the others.
  std::size_t group_ = 0;
  Client* served_ = nullptr;
  std::array<Client, std::size_t{2} * clients_per_group> clients_ = {};
};

}  // namespace lockstep
