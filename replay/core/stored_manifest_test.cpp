// SPDX-License-Identifier: Apache-2.0
#include "replay/core/stored_manifest.hpp"

#include <doctest/doctest.h>

#include "base/testing/results.hpp"
#include "lockstep/actor.hpp"
#include "lockstep/application.hpp"
#include "test_messages_generated.h"

namespace lockstep::stored_manifest_test {

struct Reader {
  static constexpr auto name = "reader";
  using Accepts = lockstep::Accepts<testing::Bump>;
  void on(const testing::Bump&, Context&) {}
};

TEST_CASE("every message that an actor reads must have a schema") {
  const Application from_plain_flatc(application<Reader>().actors(), {});
  check_error(require_schemas(from_plain_flatc), ErrorCode::usage, "reader reads lockstep.testing.Bump");
  CHECK(require_schemas(application<Reader>()).has_value());
}

}  // namespace lockstep::stored_manifest_test
