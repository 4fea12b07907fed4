# From the root of a checkout: docker build -f examples/deploy/Dockerfile --target server -t kafkalite .

FROM python:3.14-slim AS build
WORKDIR /src
COPY pyproject.toml README.md LICENSE ./
COPY kafkalite kafkalite
RUN python -m venv /opt/kafkalite \
    && /opt/kafkalite/bin/pip install --no-cache-dir '.[cli,wire,kafka,metrics,backup]'

FROM python:3.14-slim AS base
COPY --from=build /opt/kafkalite /opt/kafkalite
COPY examples/deploy/kafkalite.toml /etc/kafkalite/kafkalite.toml
RUN useradd --uid 10001 --no-create-home kafkalite \
    && install -d -o kafkalite -g kafkalite /var/lib/kafkalite
ENV PATH=/opt/kafkalite/bin:$PATH \
    KAFKALITE_CONFIG_FILE=/etc/kafkalite/kafkalite.toml

# Your application and its workers.
FROM base AS app
RUN pip install --no-cache-dir 'fastapi>=0.135,<1' 'uvicorn>=0.40,<1'
WORKDIR /app
COPY examples/deploy/shop.py ./
USER 10001
EXPOSE 8000
CMD ["uvicorn", "shop:app", "--host", "0.0.0.0", "--port", "8000"]

# To listen on other addresses, the server needs users and TLS, or KAFKALITE_SERVE_INSECURE=true.
FROM base AS server
USER 10001
ENV KAFKALITE_SERVE_HOST=0.0.0.0
VOLUME /var/lib/kafkalite
EXPOSE 9092 9308
HEALTHCHECK --interval=5s --timeout=5s --start-period=60s \
    CMD ["python", "-c", "import urllib.request; urllib.request.urlopen('http://127.0.0.1:9308/readyz')"]
CMD ["kafkalite", "serve"]
