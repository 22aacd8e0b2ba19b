"""A few seeds of the model of the dialect."""

from tests.support.seeds import choose_seed

from .history import run, three_nodes


def test_random_sql_gives_plain_sqlites_result_or_is_refused_without_effect(tmp_path):
    first = choose_seed()
    with three_nodes(tmp_path) as nodes:
        for seed in range(first, first + 60):
            run(nodes, seed)
