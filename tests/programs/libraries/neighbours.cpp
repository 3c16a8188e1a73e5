// SPDX-License-Identifier: Apache-2.0
// Uses common libraries in the source file of an actor. libraries_test.py builds it with the installed SDK.

#include "abseil_tables.hpp"

#include <absl/container/btree_map.h>
#include <absl/status/statusor.h>
#include <absl/strings/str_format.h>
#include <spdlog/spdlog.h>

#include <Eigen/Core>
#include <boost/asio.hpp>
#include <glm/glm.hpp>

#include <lockstep/actor.hpp>
#include <lockstep/test_kit.hpp>

#include "note.pb.h"
#include "scene_generated.h"

struct Neighbour {
  static constexpr auto name = "neighbour";
  using Accepts = lockstep::Accepts<scene::Step>;

  lockstep::String text;
  int divisor = 1;

  void on(const scene::Step&, lockstep::Context&) {
    const absl::btree_map<int, int> ordered{{1, Eigen::Vector2i(2, 3).sum()}};
    const absl::flat_hash_map<int, int> hashed{{1, (glm::ivec2(6, 7) / divisor).y}};
    const absl::StatusOr<int> sum = ordered.at(1) + hashed.at(1);
    Note note;
    note.set_text(absl::StrFormat("sum %d", *sum));
    text = note.text();
    --divisor;
  }
};

int main() {
  lockstep::TestKit<Neighbour> kit;
  const auto actor = lockstep::ref<Neighbour>(1);
  boost::asio::io_context loop;
  boost::asio::post(loop, [&] { kit.send<scene::Step>(actor, false); });
  loop.run();
  kit.expect_no_reply();
  kit.send<scene::Step>(actor, false);
  kit.expect_trap(lockstep::TrapKind::division_by_zero);
  spdlog::info("{}", kit.state(actor).text());
}
