// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/old_names.hpp"

#include <doctest/doctest.h>

#include "base/text.hpp"

namespace lockstep::old_names_test {

std::string current(std::vector<std::string> arguments) {
  return join(replace_old_names(std::move(arguments)).arguments, " ");
}

TEST_CASE("an old command and its old flags are replaced, each with a note") {
  const Renamed line = replace_old_names({"cluster", "unfence", "--from=2", "--ca-file", "ca.pem"});
  CHECK(join(line.arguments, " ") == "recover unfence --source=2 --tls-ca ca.pem");
  CHECK(join(line.notes, "; ") ==
        "`cluster unfence` is now `recover unfence`; `--ca-file` is now `--tls-ca`; `--from` is now `--source`");
}

TEST_CASE("the value of a flag that is gone cannot join a list") {
  CHECK(current({"backup", "run", "--admin", "a:1", "--to", "store"}) == "backup --admin a:1 -- store");
  CHECK(current({"journal", "cut", "data", "--range=-1..end", "-o", "cut"}) == "journal cut data -o cut -- -1..end");
  CHECK(current({"backup", "run", "--to"}) == "backup --to");
}

TEST_CASE("current names and operands stay as they are") {
  CHECK(replace_old_names({}).notes.empty());
  CHECK(replace_old_names({"recover", "skip", "1.0.0"}).notes.empty());
  CHECK(replace_old_names({"restore", "backup", "--without", "7"}).notes.empty());
  CHECK(replace_old_names({"replay", "gdb", "--", "--ca-file"}).notes.empty());
}

}  // namespace lockstep::old_names_test
