#!/usr/bin/env bash
# Installs a wheel of the Python client into a new project, and tests the adapters for Django there.
# Needs CLUSTER_BINARY, and a running cluster of scripts/cluster.sh whose three nodes are in TEST_NODES.
set -euo pipefail

HERE="$(dirname "$(realpath "${BASH_SOURCE[0]}")")"
export REPOSITORY="$HERE/../../.." PIP_QUIET=1 PIP_DISABLE_PIP_VERSION_CHECK=1
readonly DJANGO="django==${DJANGO_VERSION:-6.1.4}"

PROJECT="$(mktemp -d)"
trap 'rm -rf "$PROJECT"' EXIT
cd "$PROJECT"
cp "$HERE"/*.py .
python3 -m venv venv
export PATH="$PROJECT/venv/bin:$PATH"
pip wheel --no-deps "$REPOSITORY/clients/python"
# pyuwsgi is uWSGI as a wheel. The package uwsgi needs a minute to compile, and a Python with libpython.
pip install --no-compile starling_client-*.whl "$DJANGO" 'pytest>=9.2.0' 'uvicorn>=0.59.1' 'pyuwsgi>=2.0.31'

# Only the source package has Django's own tests.
pip download --no-deps --no-binary django "$DJANGO"
tar --extract --file ./*.tar.gz --strip-components 2 --wildcards '*/tests/cache/*' '*/tests/sessions_tests/*'

export DJANGO_SETTINGS_MODULE=settings
python -m django test suites
python -m pytest -q
