// SPDX-License-Identifier: Apache-2.0
// An application whose rules are a Lua script. docs/guides/existing-code.md quotes it, and libraries_test.py builds it
// with the installed SDK.

#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>
#include <lua.hpp>
#include <memory>
#include <stdexcept>
#include <string>

#include "quiz_generated.h"

namespace quiz {

constexpr const char* sandbox = R"(
  local next, sort = next, table.sort
  function pairs(t)  -- Lua's own order differs between processes.
    local keys, i = {}, 0
    for key in next, t do keys[#keys + 1] = key end
    sort(keys)
    return function() i = i + 1; return keys[i], t[keys[i]] end
  end
  _G.next, collectgarbage, dofile, loadfile, print = nil
)";

constexpr const char* rules = R"(
  scores = {}
  function award(player, points)
    assert(points >= 0, "points must not be negative")
    scores[player] = (scores[player] or 0) + points
    local leader
    for name, score in pairs(scores) do
      if not leader or score > scores[leader] then leader = name end
    end
    return leader
  end
)";

class Script {
 public:
  using Saved = lockstep::Map<lockstep::String, std::int64_t>;
  using Changes = lockstep::Changes<Award>;
  static constexpr int changes_per_save = 8;

  explicit Script(const Saved& saved) {
    luaL_requiref(lua(), "_G", luaopen_base, 1);
    luaL_requiref(lua(), "table", luaopen_table, 1);
    check(luaL_dostring(lua(), sandbox));
    check(luaL_dostring(lua(), rules));
    lua_settop(lua(), 0);

    lua_getglobal(lua(), "scores");  // It stays at index 1 of the stack.
    for (const auto& [player, score] : saved) {
      lua_pushlstring(lua(), player.view().data(), player.size());
      lua_pushinteger(lua(), score);
      lua_settable(lua(), 1);
    }
  }
  void save(Saved& saved) const {
    for (lua_pushnil(lua()); lua_next(lua(), 1) != 0; lua_pop(lua(), 1)) saved[text(-2)] = lua_tointeger(lua(), -1);
  }
  std::string apply(const Award& m) {
    lua_getglobal(lua(), "award");
    lua_pushlstring(lua(), m.player()->data(), m.player()->size());
    lua_pushinteger(lua(), m.points());
    check(lua_pcall(lua(), 2, 1, 0));

    std::string leader = text(-1);
    lua_pop(lua(), 1);
    return leader;
  }

 private:
  lua_State* lua() const { return state_.get(); }
  std::string text(int index) const {
    std::size_t size = 0;
    const char* const data = lua_tolstring(lua(), index, &size);
    return {data, size};
  }
  void check(int status) const {
    if (status != LUA_OK) throw std::runtime_error(text(-1));
  }

  std::unique_ptr<lua_State, decltype(&lua_close)> state_{luaL_newstate(), lua_close};
};

struct Quiz {
  static constexpr auto name = "quiz.Quiz";
  using Accepts = lockstep::Accepts<Award>;
  static constexpr lockstep::Exemption exemptions[] = {
      lockstep::allow_library("lua5.4", "every member has the same build of Lua"),
      lockstep::allow_call("time", "lua5.4", "it only seeds the hash of strings and the pivots of table.sort"),
      lockstep::allow_call("clock", "lua5.4", "it only seeds the pivots of table.sort"),
  };

  lockstep::Hosted<Script> script;

  void on(const Award& m, lockstep::Context& cx) { cx.reply<Leader>(script.apply(cx, m)); }
};

}  // namespace quiz

int main(int argc, char** argv) {
  return lockstep::run<quiz::Quiz>(argc, argv);
}
