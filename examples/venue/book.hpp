// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An order book as a firm might already have it, with standard containers, pointers and callbacks. It includes no
/// lockstep header, so the firm's other programs can share it. It is not thread-safe.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <list>
#include <map>
#include <memory>
#include <string>
#include <string_view>
#include <unordered_map>
#include <utility>
#include <vector>

namespace firm {

enum class Side : std::uint8_t { buy, sell };
struct Level;

struct Order {
  std::uint64_t id = 0;
  std::string account;
  Side side = Side::buy;
  std::int64_t price = 0;
  std::uint32_t open = 0;  ///< The quantity that is not yet filled.
  Order* other = nullptr;  ///< A fill of either order cancels the other.
  Level* level = nullptr;
  std::list<Order*>::iterator place = {};
};

struct Level {
  std::uint64_t quantity = 0;
  std::list<Order*> queue;  ///< Oldest first.
};

/// The sums of all fills.
struct Turnover {
  double notional = 0;
  std::uint64_t volume = 0;
};

class Listener {
 public:
  virtual ~Listener() = default;
  virtual void on_fill(const Order& taker, const Order& maker, std::uint32_t quantity) = 0;
  virtual void on_cancel(const Order& order) = 0;
  virtual void on_reject(std::uint64_t /*id*/, const char* /*why*/) {}
};

class OrderBook {
 public:
  explicit OrderBook(Listener& listener, Turnover turnover = {}) : listener_(listener), turnover_(turnover) {}

  /// Returns why add() would reject an order, or null.
  [[nodiscard]] const char* check(std::uint64_t id, std::int64_t price, std::uint32_t quantity) const {
    if (id == 0 || quantity == 0 || price <= 0) return "invalid";
    return contains(id) ? "duplicate" : nullptr;
  }

  /// Matches an order by price and then by time. Its remainder rests, and is paired with the order `other_id` if that
  /// one rests and has no pair.
  void add(std::uint64_t id, std::string_view account, Side side, std::int64_t price, std::uint32_t quantity,
           std::uint64_t other_id = 0) {
    if (const char* why = check(id, price, quantity)) return listener_.on_reject(id, why);
    auto order = std::make_unique<Order>(id, std::string(account), side, price, quantity);
    if (side == Side::buy) {
      match(*order, asks_);
    } else {
      match(*order, bids_);
    }
    if (order->open != 0) rest(std::move(order), other_id);
  }

  void cancel(std::uint64_t id) {
    const auto found = orders_.find(id);
    if (found == orders_.end()) return listener_.on_reject(id, "unknown");
    listener_.on_cancel(*found->second);
    remove(*found->second);
  }

  void cancel_all(std::string_view account) {
    std::vector<std::uint64_t> ids;
    for_each([&](const Order& order) {
      if (order.account == account) ids.push_back(order.id);
    });
    for (const std::uint64_t id : ids) cancel(id);
  }

  /// The next three functions let the firm reverse a trade. They call no listener.
  void erase(std::uint64_t id) {
    if (const auto found = orders_.find(id); found != orders_.end()) remove(*found->second);
  }
  /// Rests an order directly before the order `next_id`, or last if that is 0.
  void insert(const Order& order, std::uint64_t other_id, std::uint64_t next_id) {
    rest(std::make_unique<Order>(order), other_id);
    if (next_id == 0) return;
    const Order& next = *orders_.at(next_id);
    next.level->queue.splice(next.place, next.level->queue, orders_.at(order.id)->place);
  }
  void set_turnover(Turnover turnover) { turnover_ = turnover; }

  /// Returns the ID of the order behind a resting one, or 0.
  [[nodiscard]] static std::uint64_t next_id(const Order& order) {
    const auto next = std::next(order.place);
    return next == order.level->queue.end() ? 0 : (*next)->id;
  }
  [[nodiscard]] bool contains(std::uint64_t id) const { return orders_.contains(id); }
  [[nodiscard]] std::size_t size() const { return orders_.size(); }
  [[nodiscard]] Turnover turnover() const { return turnover_; }
  /// These three functions return 0 if that side is empty.
  [[nodiscard]] std::int64_t best_bid() const { return bids_.empty() ? 0 : bids_.begin()->first; }
  [[nodiscard]] std::int64_t best_ask() const { return asks_.empty() ? 0 : asks_.begin()->first; }
  [[nodiscard]] std::uint64_t bid_quantity() const { return bids_.empty() ? 0 : bids_.begin()->second.quantity; }

  /// Calls visit(const Order&) for the bids and then for the asks, by price and time. Adding the orders to an empty
  /// book in this sequence restores them.
  void for_each(const auto& visit) const {
    const auto visit_side = [&](const auto& levels) {
      for (const auto& [price, level] : levels)
        for (const Order* order : level.queue) visit(*order);
    };
    visit_side(bids_);
    visit_side(asks_);
  }

 private:
  void match(Order& taker, auto& levels) {
    while (taker.open != 0 && !levels.empty()) {
      const auto best = levels.begin();
      if (levels.key_comp()(taker.price, best->first)) break;
      Order& maker = *best->second.queue.front();
      const std::uint32_t quantity = std::min(taker.open, maker.open);
      taker.open -= quantity;
      maker.open -= quantity;
      maker.level->quantity -= quantity;
      turnover_.notional += static_cast<double>(maker.price) * quantity;
      turnover_.volume += quantity;
      listener_.on_fill(taker, maker, quantity);
      if (maker.other != nullptr) cancel(maker.other->id);
      if (maker.open == 0) remove(maker);
    }
  }

  void rest(std::unique_ptr<Order> order, std::uint64_t other_id) {
    Level& level = order->side == Side::buy ? bids_[order->price] : asks_[order->price];
    order->level = &level;
    order->place = level.queue.insert(level.queue.end(), order.get());
    level.quantity += order->open;
    const auto other = other_id == 0 ? orders_.end() : orders_.find(other_id);
    if (other != orders_.end() && other->second->other == nullptr) {
      order->other = other->second.get();
      order->other->other = order.get();
    }
    const std::uint64_t id = order->id;
    orders_.emplace(id, std::move(order));
  }

  void remove(Order& order) {
    if (order.other != nullptr) order.other->other = nullptr;
    order.level->quantity -= order.open;
    order.level->queue.erase(order.place);
    if (order.level->queue.empty()) order.side == Side::buy ? bids_.erase(order.price) : asks_.erase(order.price);
    const std::uint64_t id = order.id;  // erase() destroys the order.
    orders_.erase(id);
  }

  Listener& listener_;
  Turnover turnover_;
  std::map<std::int64_t, Level, std::greater<>> bids_;
  std::map<std::int64_t, Level> asks_;
  std::unordered_map<std::uint64_t, std::unique_ptr<Order>> orders_;
};

}  // namespace firm
