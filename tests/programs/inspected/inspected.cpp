// SPDX-License-Identifier: Apache-2.0

/// A test application for `replay gdb` and `lint`. The tests find source lines by their comments.

#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>

#include "examples/kv/redis/resp.hpp"
#include "tests/programs/inspected/linted.hpp"

namespace inspected {

enum class Sign : std::int64_t { negative, positive };

struct Item {
  std::int64_t value = 0;
  Sign sign = Sign::positive;
};

struct Store {
  static constexpr auto name = "store";
  using Accepts = lockstep::Accepts<Put, Erase>;

  std::int64_t total = 0;
  lockstep::Fixed<2> price = *lockstep::Fixed<2>::parse("1.50");
  lockstep::Optional<Item> last;
  lockstep::Array<std::int32_t, 2> parity;
  lockstep::Map<lockstep::String, std::int64_t> values;
  lockstep::HashMap<std::int64_t, lockstep::Vector<std::int32_t>> runs;
  lockstep::Ring<lockstep::String> keys;
  lockstep::Pool<Item> items;

  void on(const Put& m, lockstep::Context& cx) {
    total += m.value();  // store: total
    last = Item{m.value()};
    parity[m.value() % 2 != 0 ? 1 : 0] += 1;
    runs[m.value()].resize(static_cast<std::uint32_t>(m.value()));  // A large value makes the arena move.
    values[m.key()->string_view()] = m.value();                     // store: put
    keys.emplace_back(m.key()->string_view());
    items.insert({m.value()});
    cx.reply<Done>();
  }

  [[gnu::noinline]] void on(const Erase& m, lockstep::Context& cx) {
    values.erase(m.key()->string_view());  // store: erase
    cx.reply<Done>();
  }
};

void translate(lockstep::resp::Command& command) {
  const auto store = lockstep::ref<Store>(1);
  if (command.name() == "PUT") command.ask<Put>(store, command.argument(0), command.integer(1).value_or(0));
  if (command.name() == "ERASE") command.ask<Erase>(store, command.argument(0));
}

constexpr lockstep::resp::Application resp_application{
    .translate = translate,
    .render = [](const lockstep::resp::Reply&, lockstep::resp::Writer& out) { out.integer(0); }};

}  // namespace inspected

int main(int argc, char** argv) {
  return lockstep::run<inspected::Store, inspected::Linted>(
      argc, argv, {.resp = lockstep::resp::serve(inspected::resp_application)});
}
