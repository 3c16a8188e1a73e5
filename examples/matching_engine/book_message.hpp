// SPDX-License-Identifier: Apache-2.0
#pragma once

/// BookMessage describes one order book operation, such as a new order or a cancel. It can be applied to a local book
/// or sent to a node. Call apply() only on the book's thread.

#include <cstdint>

#include "book.hpp"
#include "matching_engine_generated.h"

namespace matching {

struct BookMessage {
  enum class Kind : std::uint8_t { enter, cancel, reduce, execute, halt, resume };
  Kind kind = Kind::enter;
  Entry entry = {};      ///< The new order. The other kinds use only entry.key.
  std::uint32_t by = 0;  ///< Quantity to subtract, for Kind::reduce and Kind::execute.
};

inline void apply(const BookMessage& message, const MessageContext& context, Book& book, ReportList& reports) {
  switch (message.kind) {
    case BookMessage::Kind::enter:
      return book.enter(message.entry, context, reports);
    case BookMessage::Kind::cancel:
      return book.cancel(message.entry.key, context, reports);
    case BookMessage::Kind::reduce:
      return book.reduce(message.entry.key, message.by, context, reports);
    case BookMessage::Kind::execute:
      return book.execute(message.entry.key, message.by, context, reports);
    case BookMessage::Kind::halt:
    case BookMessage::Kind::resume:
      return book.set_halted(message.kind == BookMessage::Kind::halt, context, reports);
  }
}

/// Calls `ask` with the equivalent OrderBook request. `ask` has the form []<class M>(const auto&... fields).
template <class Ask>
decltype(auto) as_request(const BookMessage& message, Ask&& ask) {
  const Entry& entry = message.entry;
  const OrderKey& key = entry.key;
  switch (message.kind) {
    case BookMessage::Kind::enter:
      return ask.template operator()<NewOrder>(key.account, key.order, entry.side, entry.kind, entry.price,
                                               entry.quantity);
    case BookMessage::Kind::cancel:
      return ask.template operator()<Cancel>(key.account, key.order);
    case BookMessage::Kind::reduce:
      return ask.template operator()<Reduce>(key.account, key.order, message.by);
    case BookMessage::Kind::execute:
      return ask.template operator()<Execute>(key.account, key.order, message.by);
    case BookMessage::Kind::halt:
    case BookMessage::Kind::resume:
      break;
  }
  return ask.template operator()<SetTrading>(message.kind == BookMessage::Kind::halt);
}

}  // namespace matching
