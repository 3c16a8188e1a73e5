// SPDX-License-Identifier: Apache-2.0
#include "lockstep/state_descriptor.hpp"

#include <doctest/doctest.h>

#include <fstream>
#include <iterator>

#include "lockstep/array.hpp"
#include "lockstep/fixed.hpp"
#include "lockstep/optional.hpp"
#include "lockstep/pool.hpp"
#include "lockstep/string.hpp"
#include "lockstep/vector.hpp"

namespace lockstep::state_descriptor_test {
namespace {

enum class Side : std::uint8_t { buy, sell };
struct Empty {};
struct Tree {
  String label;
  Vector<Tree> children;
};
template <class T>
struct Box {
  T value;
};
struct Everything {
  Tree tree;
  Pool<Box<double>> pool;
  Optional<Fixed<2>> price;
  std::chrono::sys_time<std::chrono::milliseconds> at;
  mutable long reads;
  long long größe;
  std::uint16_t c_array[2];
  Array<Side, 2> sides;
  bool open_2;
  Empty nothing;
};

struct Account {
  std::int64_t cents, limit;
};

template <class Before, class After>
std::string changes() {
  const StateDescriptor before = describe_state<Box<Vector<Before>>>();
  const StateDescriptor after = describe_state<Box<Vector<After>>>();
  std::string text;
  for (const StateChange& change : compare(before, after)) text += change.path + " " + change.what + ";";
  CHECK(text.empty() == (before.digest() == after.digest()));
  return text;
}

}  // namespace

TEST_CASE("every compiler produces the golden state descriptor") {
  std::ifstream file("actors/golden/state_descriptor.txt");
  const std::string golden(std::istreambuf_iterator<char>(file), {});
  CHECK(describe_state<Everything>().encode() == golden);
  CHECK(StateDescriptor::decode(golden).value() == describe_state<Everything>());
}

TEST_CASE("comparing state descriptors names each changed field") {
  struct Same {
    long cents;
    long long limit;
  };
  struct Swapped {
    std::int64_t limit, cents;
  };
  struct Renamed {
    std::int64_t micros, limit;
  };
  struct Retyped {
    Vector<std::uint8_t> cents;
    std::int64_t limit;
  };
  struct alignas(16) Aligned {
    std::int64_t cents, limit;
  };
  CHECK(changes<Account, Same>() == "");
  CHECK(changes<Tree, Tree>() == "");
  CHECK(changes<Account, Swapped>() ==
        "value[].cents moved from offset 0 to 8;value[].limit moved from offset 8 to 0;");
  CHECK(changes<Account, Renamed>() == "value[].micros was added;value[].cents was removed;");
  CHECK(changes<Account, Retyped>() == "value[].cents changed type from int64 to vector<uint8>;");
  CHECK(changes<Account, Aligned>() == "value[] changed alignment from 8 to 16;");
  CHECK(changes<Fixed<2>, Fixed<4>>() == "value[] changed type from fixed<2> to fixed<4>;");
  CHECK(changes<std::chrono::seconds, std::chrono::milliseconds>() ==
        "value[] changed type from duration<int64, 1/1 s> to duration<int64, 1/1000 s>;");
}

TEST_CASE("decoding rejects invalid state descriptors") {
  const auto decodes = [](const std::string& types) {
    return StateDescriptor::decode("state descriptor 1\n" + types).has_value();
  };
  CHECK(decodes("struct 8 8 0 a@0:1\nint 8 8 0\n"));
  CHECK(!StateDescriptor::decode("state descriptor 2\nint 8 8 0\n").has_value());
  for (const std::string types :
       {"", "int 8 8 0", "int 8 8 x\n", "int 3 1 0\n", "int 8 0 0\n", "int 0 1 0\n", "list 8 8 0\n",
        "vector/1 16 8 0\n", "struct 8 8 0 a@0:1\n", "struct 8 8 0 a@0:0\n", "struct 8 8 0 a@4:1\nint 8 8 0\n",
        "struct 16 8 0 a@0:1 a@8:1\nint 8 8 0\n", "array 16 8 3 @0:1\nint 8 8 0\n"}) {
    CHECK_MESSAGE(!decodes(types), types);
  }
}

}  // namespace lockstep::state_descriptor_test
