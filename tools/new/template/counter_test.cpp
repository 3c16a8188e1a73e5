#undef NDEBUG  // Keeps assert() in release builds.
#include <cassert>
#include <lockstep/test_kit.hpp>

#include "counter.hpp"
using namespace project_name;

int main() {
  lockstep::TestKit<Counter> kit;  // Also fails if a handler is not deterministic.
  const auto counter = lockstep::ref<Counter>(1);
  kit.send<Add>(counter, {.amount = 5});
  kit.expect<Total>([](const Total& m) { assert(m.value() == 5); });
  kit.query<Get>(counter);
  kit.expect<Total>([](const Total& m) { assert(m.value() == 5); });
}
