# SPDX-License-Identifier: Apache-2.0
# Makes the tests' copies of book.hpp and engine.hpp in examples/venue. Each line keeps its number.
s|#include "book.hpp"|#include "planted_book.hpp"|
s|#include <vector>|#include "faults.hpp"|

# Each save and each refusal constructs the book again.
s|SaveMode::exact|SaveMode::complete|
s|void undo()|void unused_undo()|

# Release 2 fills the newest order of a price first.
s|best->second.queue.front()|(HOSTED_RELEASE == 1 \&\& hosted::fault != "newest_first" ? & : best->second.queue.back())|
s|saved.turnover = book.turnover();|hosted::before_save(book.best_bid()); &|
s|explicit Engine(const Saved. saved).*{|& hosted::before_construction(saved.orders.size());|

s|for (const std::uint64_t id : ids) cancel(id);|if (hosted::fault == "pointer_order") { ids = hosted::by_address(ids, orders_); } &|
s|if (maker.other != nullptr) cancel(maker.other->id);|if (hosted::fault == "lost_unit" \&\& maker.other != nullptr \&\& maker.open > 1) { maker.open -= 1; } &|
s|book(\*this, saved.turnover)|book(*this, hosted::fault == "lost_turnover" ? firm::Turnover{} : saved.turnover)|
s|for (const std::uint64_t id : ids) cancel(id);|if (hosted::fault == "unchecked_pointer_order") { ids = {hosted::by_address(ids, orders_).at(0)}; } &|
s|return \(book.size() + .*\);|return hosted::fault == "unchecked_pointer_order" ? 0 : \1 + (hosted::fault == "calls" \&\& getppid() == 0 ? 1U : 0U);|
s|turnover_.volume += quantity;|& if (hosted::fault == "double_volume") &|
s|saved.turnover = book.turnover();|& if (hosted::fault == "calls") getgid();|
s|saved.orders.push_back(|if (hosted::fault == "unsavable_pair" \&\& o.other != nullptr) { throw std::runtime_error("cannot save a pair"); } &|
s|for (const SavedOrder& o : saved.orders) \(.*\)|for (const SavedOrder\& o : saved.orders) { \1 } hosted::after_load(book);|
