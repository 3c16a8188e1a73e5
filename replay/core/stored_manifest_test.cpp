// SPDX-License-Identifier: Apache-2.0
#include "replay/core/stored_manifest.hpp"

#include <doctest/doctest.h>

#include "base/testing/results.hpp"
#include "lockstep/actor.hpp"
#include "lockstep/application.hpp"
#include "test_messages_bfbs_generated.h"
#include "test_messages_generated.h"

namespace lockstep::stored_manifest_test {

struct Schemaless {
  static constexpr auto name = "schemaless";
  using Accepts = lockstep::Accepts<testing::Bump>;
  void on(const testing::Bump&, Context&) {}
};

struct WithSchema {
  static constexpr auto name = "with_schema";
  using Accepts = lockstep::Accepts<testing::Count>;
  using Schema = testing::OrderBinarySchema;
  void on(const testing::Count&, Context&) {}
};

TEST_CASE("every message that an actor reads must be in the schema of some actor") {
  check_error(require_schemas(application<Schemaless>()), ErrorCode::usage, "schemaless reads lockstep.testing.Bump");
  CHECK(require_schemas(application<Schemaless, WithSchema>()).has_value());
}

}  // namespace lockstep::stored_manifest_test
