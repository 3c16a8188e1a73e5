// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/example_request.hpp"

#include <doctest/doctest.h>

#include "drawing_bfbs_generated.h"
#include "kv_bfbs_generated.h"
#include "protocols/json/message_json.hpp"

namespace lockstep::example_request_test {

template <class Schema>
void check_all_types() {
  fbs::MessageTypes types;
  REQUIRE(types.add(std::as_bytes(std::span(Schema::data(), Schema::size()))));
  REQUIRE(types.names().size() > 10);
  for (const std::string& name : types.names()) {
    const fbs::Object& type = *types.find(name_id(name));
    const std::string body = example_json(type);
    const auto encoded = fbs::message_from_json(type, body, fbs::JsonStyle::web);
    CHECK_MESSAGE(encoded.has_value(), body, ": ", (encoded ? std::string() : encoded.error().message));
  }
}

TEST_CASE("the HTTP interface accepts the example of every message type") {
  check_all_types<drawing::DrawingBinarySchema>();
  check_all_types<kv::SetBinarySchema>();
}

}  // namespace lockstep::example_request_test
